//! The metrics of event time.

use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;

use lovebird_tests::services::counts::*;

#[test]
fn the_nodes_together_show_each_late_record_once_and_the_age_of_the_watermark() {
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn test() {
        let metrics = PrometheusBuilder::new().install_recorder().unwrap();
        let site = Site::start(3, [without_output(1, 1)]).await;
        site.write(0, &[100, 1, 2]).await;
        site.process(1, &[90]).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let text = metrics.render();
        let sum = |metric: &str| -> f64 {
            let lines = text.lines().filter(|line| line.starts_with(metric));
            lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
        };
        assert_eq!(sum("lovebird_job_late_records"), 2.0);
        // The watermark is at second 80, and the open window ends at second 120.
        assert_eq!(
            (sum("lovebird_job_watermark_lag_seconds") - sum("lovebird_job_timer_delay_seconds")).round(),
            40.0
        );
    }
    lovebird_tests::own_process::alone(test);
}
