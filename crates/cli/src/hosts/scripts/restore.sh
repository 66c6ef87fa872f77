# Restores the store and the program from before the last upgrade. It can be repeated.
# A copy is encrypted only by a version that has this command. A version that never started has left it as it is.
if [ -e "$encrypted_copy" ]; then quietly "$program" node restore-state; else copy_store "$copy" "$store"; fi
reinstall "$programs/previous"
