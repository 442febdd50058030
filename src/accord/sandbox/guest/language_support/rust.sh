# Compiles a program in Rust. The arguments go to rustc. Unless they or Cargo.toml name the edition, it is 2024 only
# for programs that need it: this edition refuses much that people write, such as most uses of "static mut".
for file in *.rs src/main.rs main.rs; do test -e "$file" && main=$file; done
set -- rustc -O -o main "$main" "$@"
[[ $* == *--edition* ]] && exec "$@"
edition=$(grep -s '^edition *=' Cargo.toml | grep -om1 '20[0-9][0-9]')
said=$("$@" --edition "${edition:-2021}" 2>&1)
code=$?
[[ -z $edition ]] && grep -q '^error.*Rust 2024' <<< "$said" && exec "$@" --edition 2024
[[ -z $said ]] || printf '%s\n' "$said" >&2
exit $code
