"""What the apps for single sign-on share. It runs in the judicator: a gateway must not issue tokens."""
