-- The ledger of diesel-named-lock's singleton jobs: the last run of each job, and of each of its keys.
--
-- All times are UTC, by the server's clock. Names are kept as bytes, because names that differ are different locks, even if they
-- differ only in letter case (on MariaDB), accents or trailing blanks. To read them in a client that shows bytes as hexadecimal:
-- SELECT CONVERT(job USING utf8mb4), CONVERT(job_key USING utf8mb4), …
--
-- Two columns have a second use. Unless the run was made due, `waived_run` holds the run's flags, as a number that is larger than `runs`.
-- In the row whose key is `#named-lock:period`, which records the job's last period, `key_lock` holds the job's schedule.
--
-- The index lets a monitor find failed and unfinished runs without reading those that succeeded. If it began with `job`, the server could
-- also use it to record a run, and would then lock index entries of other jobs.
CREATE TABLE IF NOT EXISTS named_lock_ledger (
    job VARBINARY(192) NOT NULL COMMENT 'UTF-8: the name of the job and of its lock',
    job_key VARBINARY(255) NOT NULL COMMENT 'UTF-8: the key of the run; empty in the row for the last run of the job with any key',
    runs BIGINT UNSIGNED NOT NULL COMMENT 'number of runs that were started, this one included',
    started_at DATETIME(6) NOT NULL,
    counts_from DATETIME(6) NOT NULL COMMENT 'the start of the interval: started_at, or, if the clock was set back before that, the time when this was noticed',
    ended_at DATETIME(6) NULL COMMENT 'NULL while it runs; stays NULL if its process or its session was killed',
    error VARCHAR(1000) CHARACTER SET utf8mb4 NULL COMMENT 'NULL if it succeeded or has not ended',
    host VARCHAR(255) CHARACTER SET utf8mb4 NOT NULL,
    process_id INT UNSIGNED NOT NULL,
    connection_id BIGINT UNSIGNED NOT NULL,
    tracked_run BIGINT UNSIGNED NOT NULL DEFAULT 0 COMMENT 'the last of the runs that updated the next four columns',
    attempt BIGINT UNSIGNED NOT NULL DEFAULT 0 COMMENT 'its number within its period, interval or key',
    succeeded_at DATETIME(6) NULL COMMENT 'the end of the last successful run',
    failures BIGINT UNSIGNED NOT NULL DEFAULT 0 COMMENT 'number of failed runs since then',
    key_lock VARBINARY(192) NULL COMMENT 'the lock of a run that has not ended, unless that is the lock of the job',
    waived_run BIGINT UNSIGNED NULL COMMENT 'equal to runs if the job was made due',
    PRIMARY KEY (job, job_key),
    INDEX unsuccessful_runs (error(1), job, ended_at),
    CONSTRAINT named_lock_key_is_running_elsewhere CHECK (key_lock IS NULL OR LENGTH(job_key) = 0 OR tracked_run = runs)
) ENGINE = InnoDB COMMENT = 'diesel-named-lock, with tracked_run';
