-- Adds the column `checks` to a table of the first release. MySQL has no ADD COLUMN IF NOT EXISTS, hence the prepared statement.
SET @named_lock_upgrade = IF(
    (SELECT MAX(COLUMN_NAME = 'checks') FROM information_schema.COLUMNS
     WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'named_lock_fences') = 0,
    'ALTER TABLE named_lock_fences ADD checks BIGINT UNSIGNED NOT NULL DEFAULT 0',
    'DO 0');
PREPARE named_lock_upgrade FROM @named_lock_upgrade;
-- ALTER waits for open transactions on the table, and all new tokens wait behind it. So it gives up after 3 seconds.
SET @named_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 3;
EXECUTE named_lock_upgrade;
SET SESSION lock_wait_timeout = @named_lock_wait;
DEALLOCATE PREPARE named_lock_upgrade;
