using System.Diagnostics.CodeAnalysis;
using System.Runtime.CompilerServices;
using Skein.Training.CustomLoops.Check;

namespace Skein.Training.Startup;

/// <summary>Runs when this assembly is loaded, which the startup hook brings about before the program's first line.</summary>
internal static class ModuleStartup
{
    [ModuleInitializer]
    [SuppressMessage("Usage", "CA2255", Justification = "TorchSharp must find the libraries loaded, whichever member is used first.")]
    internal static void Initialize()
    {
        ScriptPackages.ResolveWebFramework();
        NativeLibTorch.Initialize();
        if (CheckPlan.OfProcess is not null && NativeLibTorch.Status.Problem is null) CheckedProcess.Prepare();
    }
}
