use std::time::Duration;

use diesel_async::{AsyncConnection, AsyncMysqlConnection};
use diesel_named_lock::nonblocking::leadership::{CampaignError, LeaderElection};

pub async fn schedule(url: String) -> Result<(), CampaignError> {
    // The closure is called for each new connection, and each of its futures must own a copy of the URL.
    let connect = move || {
        let url = url.clone();
        async move { AsyncMysqlConnection::establish(&url).await }
    };
    let election = LeaderElection::new("shop:scheduler", connect)?;
    loop {
        let leadership = election.campaign(Duration::MAX).await?;
        while leadership.is_leader() {
            run_due_jobs().await;
            let _ = tokio::time::timeout(Duration::from_secs(1), leadership.stepped_down()).await;
        }
        if let Err(error) = leadership.resign().await {
            eprintln!("no longer the leader: {error}");
        }
    }
}
