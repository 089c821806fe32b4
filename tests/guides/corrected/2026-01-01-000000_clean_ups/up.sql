SET @diesel_named_lock_repeatable = TRUE;
DELETE FROM __diesel_schema_migrations WHERE version = @diesel_named_lock_mark; COMMIT;
CREATE TABLE IF NOT EXISTS clean_ups (id INT);
