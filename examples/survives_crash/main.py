"""Squares a number, slowly enough for the executor to be killed meanwhile."""

import sys
import time

number = int(sys.argv[1])
time.sleep(number)
print(f"{number} squared is {number * number}")
