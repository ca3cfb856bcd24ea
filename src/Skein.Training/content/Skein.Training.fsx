// F# Interactive runs this file when a script references the package. Like a program's startup hook, it loads Skein and LibTorch before
// the script's first line, which may use TorchSharp, or a type that needs ASP.NET Core (ScriptPackages).
module internal SkeinStartup

Skein.Training.LibTorch.NativeLibTorch.Status |> ignore
