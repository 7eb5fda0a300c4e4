"""Offers real nodes more than they can do, through each way in. Needs `prlimit`."""
