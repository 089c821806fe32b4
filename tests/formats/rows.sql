INSERT INTO named_lock_fences (name, token) VALUES ('report', 3), ('größe ', 18446744073709551614);
INSERT INTO named_lock_ledger (job, job_key, runs, started_at, counts_from, ended_at, error, host, process_id, connection_id) VALUES
    ('invoices', '', 2, '2026-11-24 02:00:00.000001', '2026-11-24 02:00:00.000001', '2026-11-24 02:00:01', 'disk full', 'b', 20, 200),
    ('invoices', 'monday', 1, '2026-11-23 02:00:00', '2026-11-23 02:00:00', '2026-11-23 02:00:09', NULL, 'a', 10, 100),
    ('invoices', 'tuesday', 1, '2026-11-24 02:00:00.000001', '2026-11-24 02:00:00.000001', '2026-11-24 02:00:01', 'disk full', 'b', 20, 200);
