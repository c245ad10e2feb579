//! The leader of `client/README.md`.

pub async fn index(client: &quorate::Client) -> quorate::Result<()> {
    let work = async |leadership: &quorate::Leadership| -> quorate::Result<()> {
        loop {
            leadership.put("/index/term", leadership.term().to_string()).await?; // refused after a loss
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    };
    client.election("indexer").lead("host-7", work).await
}
