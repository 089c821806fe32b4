-- The column stays: a new table has it from the start, and older releases ignore it.
DO 0;
