fn main() -> std::process::ExitCode {
    let day = std::time::Duration::from_hours(24);
    lovebird::serve::Server::new(Tasks::default).recommended().idempotency_keys(100, day).main()
}
