"""What embedded and remote handles share."""
