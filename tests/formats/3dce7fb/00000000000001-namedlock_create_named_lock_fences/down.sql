-- Forgets all tokens: later ones start at 1 again. Systems that compare tokens must forget the old ones, too.
DROP TABLE IF EXISTS named_lock_fences;
-- The first release recorded this migration under another version. Diesel's table is missing if this SQL is run by hand.
SET @named_lock_revert = IF(
    EXISTS (SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = '__diesel_schema_migrations'),
    'DELETE FROM __diesel_schema_migrations WHERE version = ''20261123120000namedlock''',
    'DO 0');
PREPARE named_lock_revert FROM @named_lock_revert;
EXECUTE named_lock_revert;
DEALLOCATE PREPARE named_lock_revert;
