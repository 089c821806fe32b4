-- Adds the columns for retries, the last success and locks per key to a table of an older release.
-- MySQL has no ADD COLUMN IF NOT EXISTS, hence the prepared statement.
--
-- Older releases can still use the table. They know no locks per key, so they would take a run under such a lock for abandoned and start
-- it a second time. The constraint refuses that start. MySQL enforces it from 8.0.16 on.
--
-- The server shows no column to an account that has only CREATE and ALTER. Unless the table's comment shows that it was created complete,
-- the last branch then fails with an error that names the missing SELECT privilege.
SET @named_lock_upgrade = CASE
    (SELECT MAX(COLUMN_NAME = 'tracked_run') FROM information_schema.COLUMNS
     WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'named_lock_ledger')
    WHEN 1 THEN 'DO 0'
    WHEN 0 THEN 'ALTER TABLE named_lock_ledger
        ADD tracked_run BIGINT UNSIGNED NOT NULL DEFAULT 0 COMMENT ''the last of the runs that updated the next four columns'',
        ADD attempt BIGINT UNSIGNED NOT NULL DEFAULT 0 COMMENT ''its number within its period, interval or key'',
        ADD succeeded_at DATETIME(6) NULL COMMENT ''the end of the last successful run'',
        ADD failures BIGINT UNSIGNED NOT NULL DEFAULT 0 COMMENT ''number of failed runs since then'',
        ADD key_lock VARBINARY(192) NULL COMMENT ''the lock of a run that has not ended, unless that is the lock of the job'',
        ADD waived_run BIGINT UNSIGNED NULL COMMENT ''equal to runs if the job was made due'',
        ADD CONSTRAINT named_lock_key_is_running_elsewhere CHECK (key_lock IS NULL OR LENGTH(job_key) = 0 OR tracked_run = runs),
        ALGORITHM = COPY'
    ELSE IF(
        EXISTS (SELECT 1 FROM information_schema.TABLES
                WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'named_lock_ledger' AND TABLE_COMMENT NOT LIKE '%with tracked_run%'),
        'DO (SELECT tracked_run FROM named_lock_ledger LIMIT 1)',
        'DO 0')
END;
PREPARE named_lock_upgrade FROM @named_lock_upgrade;
-- ALTER waits for open transactions on the table, and all jobs wait behind it. So it gives up after 3 seconds.
SET @named_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 3;
EXECUTE named_lock_upgrade;
SET SESSION lock_wait_timeout = @named_lock_wait;
DEALLOCATE PREPARE named_lock_upgrade;
