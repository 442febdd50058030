"""What every request passes through: authentication, CSRF checks, parsing, fairness and errors."""
