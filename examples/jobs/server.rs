fn main() -> std::process::ExitCode {
    lovebird::serve::main(Jobs::default)
}
