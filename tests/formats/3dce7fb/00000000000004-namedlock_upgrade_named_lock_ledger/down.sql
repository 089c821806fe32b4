-- The columns stay: older releases ignore them.
DO 0;
