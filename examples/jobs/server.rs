fn main() -> std::process::ExitCode {
    lovebird::serve::Server::new(Tasks::default).failed_records(lovebird::FailedRecords::skip()).main()
}
