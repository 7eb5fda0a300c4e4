fn main() -> std::process::ExitCode {
    lovebird::serve::Server::new(Tasks::default).main()
}
