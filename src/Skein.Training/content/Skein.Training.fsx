// F# Interactive runs this file when a script references the package. Like a program's startup hook, it loads Skein and LibTorch before
// the script's first line, which may use TorchSharp, or a type that needs ASP.NET Core (ScriptPackages).
module internal SkeinStartup

// A script that does not train needs no LibTorch. Training reports the failure.
try
    Skein.Training.LibTorch.NativeLibTorch.Load()
with :? System.DllNotFoundException -> ()
