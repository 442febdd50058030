# Compiles a .NET program to main.dll. The first argument is cs, fs or vb, and the others go to the compiler.
# It calls the compilers itself, because MSBuild takes several seconds.
set -e
shopt -s globstar
language=$1
shift
newest=$(dotnet --list-sdks | tail -n 1)  # such as: 8.0.100 [/usr/lib/dotnet/sdk]
root=${newest#*[}
root=${root%/sdk]}
sdk=$root/sdk/${newest%% *}
major=${newest%%.*}
packs=("$root"/packs/Microsoft.NETCore.App.Ref/"$major".*)
libraries=("${packs[-1]}"/ref/*/*.dll)
set -- "${libraries[@]/#/-r:}" "$@"
printf '{"runtimeOptions": {"framework": {"name": "Microsoft.NETCore.App", "version": "%s.0.0"}}}' "$major" > main.runtimeconfig.json
exec >&2  # the compilers print their errors to stdout
case $language in
cs)
    printf 'global using System%s;\n' '' .Collections.Generic .IO .Linq .Threading .Threading.Tasks > .accord/usings.cs
    exec dotnet "$sdk/Roslyn/bincore/csc.dll" -nologo -nostdlib -optimize -unsafe -nullable:annotations \
        -define:ONLINE_JUDGE -out:main.dll "$@" .accord/usings.cs **/*.cs
    ;;
fs)
    cp "$sdk/FSharp/FSharp.Core.dll" .
    exec dotnet "$sdk/FSharp/fsc.dll" --nologo --noframework --targetprofile:netcore --nowin32manifest \
        --nocopyfsharpcore -r:FSharp.Core.dll --out:main.dll "$@" main.fs
    ;;
vb)
    dotnet "$sdk/Roslyn/bincore/vbc.dll" -nologo -noconfig -nostdlib -optimize -optioninfer '-define:_MyType="Empty"' \
        "-vbruntime:${libraries[0]%/*}/Microsoft.VisualBasic.dll" \
        -imports:Microsoft.VisualBasic,System,System.Collections.Generic,System.Linq -out:main.exe "$@" **/*.vb
    mv main.exe main.dll
    ;;
esac
