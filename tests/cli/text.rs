//! Users' text stays text in each output of the program.
