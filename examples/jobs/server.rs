fn main() -> std::process::ExitCode {
    lovebird::serve::main(Tasks::default)
}
