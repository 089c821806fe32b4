-- Adds the column `checks` to a table of the first release. MySQL has no ADD COLUMN IF NOT EXISTS, hence the prepared statement.
--
-- The server shows no column to an account that has only CREATE and ALTER. Unless the table's comment shows that it was created complete,
-- the last branch then fails with an error that names the missing SELECT privilege.
SET @named_lock_upgrade = CASE
    (SELECT MAX(COLUMN_NAME = 'checks') FROM information_schema.COLUMNS
     WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'named_lock_fences')
    WHEN 1 THEN 'DO 0'
    WHEN 0 THEN 'ALTER TABLE named_lock_fences ADD checks BIGINT UNSIGNED NOT NULL DEFAULT 0'
    ELSE IF(
        EXISTS (SELECT 1 FROM information_schema.TABLES
                WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'named_lock_fences' AND TABLE_COMMENT NOT LIKE '%with checks%'),
        'DO (SELECT checks FROM named_lock_fences LIMIT 1)',
        'DO 0')
END;
PREPARE named_lock_upgrade FROM @named_lock_upgrade;
-- ALTER waits for open transactions on the table, and all new tokens wait behind it. So it gives up after 3 seconds.
SET @named_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 3;
EXECUTE named_lock_upgrade;
SET SESSION lock_wait_timeout = @named_lock_wait;
DEALLOCATE PREPARE named_lock_upgrade;
