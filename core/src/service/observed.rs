//! Shows the simulator what each replica applies.
