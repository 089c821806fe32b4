//! The subcommand `holder`, which prints the session that holds a lock.

use diesel_named_lock::nonblocking::operator;

use crate::{
    exit_status,
    failure::Failure,
    free::describe_free_lock,
    options::HolderOptions,
    output::{one_line, print},
};

pub async fn holder(options: &HolderOptions) -> Result<u8, Failure> {
    let mut conn = options.server.address()?.connect().await?;
    let holder = operator::holder(&mut conn, &options.name).await.map_err(Failure::unavailable)?;
    let (text, status) = match holder {
        Some(holder) => (holder.to_string(), exit_status::OK),
        None => (describe_free_lock(&mut conn, &options.name).await?, exit_status::NEGATIVE_RESULT),
    };
    print(format!("{}\n", one_line(&text)))?;
    Ok(status)
}
