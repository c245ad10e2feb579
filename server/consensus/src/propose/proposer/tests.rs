//! The limits of a batch. A follower refuses a message above its limit, so an entry that is too large would stop the log.

use super::*;
use crate::peers::links::MESSAGE_BYTES_MAX;

/// Queues commands of these sizes. Returns the sizes of the commands in each batch.
async fn batches(sizes: &[usize]) -> Vec<Vec<usize>> {
    batches_of_runs(sizes.iter().map(|bytes| vec![*bytes])).await
}

async fn batches_of_runs(runs: impl IntoIterator<Item = Vec<usize>>) -> Vec<Vec<usize>> {
    let (sender, mut queue) = bounded_queue("the queue of writes", QUEUE_COMMANDS_MAX);
    for sizes in runs {
        let (envelopes, bytes) = (sizes.iter().map(|bytes| Bytes::from(vec![0; *bytes])).collect(), sizes.iter().sum());
        let answer = WriteAnswer { commands: sizes.len(), caller: oneshot::channel().0 };
        let waiting =
            Waiting { envelopes, bytes, grows: true, term: None, until: None, claimed: Arc::default(), answer };
        sender.try_send(waiting, bytes).unwrap();
    }
    let mut batches = Vec::new();
    while let Some(first) = queue.try_recv() {
        let batch = fill_batch(first, &mut queue).await;
        batches.push(batch.iter().flat_map(|waiting| &waiting.envelopes).map(Bytes::len).collect());
    }
    batches
}

#[tokio::test]
async fn a_batch_ends_with_the_command_that_reaches_a_limit() {
    let almost = BATCH_BYTES_MAX - 1;
    assert_eq!(batches(&[almost, 1, 2, 3]).await, [vec![almost, 1], vec![2, 3]]);
    assert_eq!(batches(&[BATCH_BYTES_MAX, 1]).await, [[BATCH_BYTES_MAX], [1]]);
    assert_eq!(batches(&[1; BATCH_COMMANDS_MAX + 1]).await, [vec![1; BATCH_COMMANDS_MAX], vec![1]]);
}

#[tokio::test]
async fn the_largest_batch_takes_less_than_half_of_a_message_to_a_follower() {
    let batches = batches(&[BATCH_BYTES_MAX - 1, COMMAND_BYTES_MAX, COMMAND_BYTES_MAX]).await;
    let largest: usize = batches.iter().map(|batch| batch.iter().sum()).max().unwrap();
    assert!(largest < MESSAGE_BYTES_MAX / 2, "{largest} bytes");
}

#[tokio::test]
async fn a_run_is_never_split_and_counts_with_all_its_commands() {
    let (almost, run) = (vec![1; BATCH_COMMANDS_MAX - 1], vec![2; RUN_COMMANDS_MAX]);
    assert_eq!(batches_of_runs([almost.clone(), run.clone(), vec![3]]).await, [[almost, run].concat(), vec![3]]);
    assert_eq!(batches_of_runs([vec![BATCH_BYTES_MAX, 1], vec![2]]).await, [vec![BATCH_BYTES_MAX, 1], vec![2]]);
}
