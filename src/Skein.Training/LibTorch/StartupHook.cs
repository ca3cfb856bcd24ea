using Skein.Collectives.Configuration;
using Skein.Collectives.Rendezvous;
using Skein.Core.Platform;
using Skein.Training.LibTorch.Cuda;

/// <summary>
/// Loads LibTorch before a program's first line, whatever its language and its <c>Main</c>: it may use TorchSharp before anything of Skein.
/// The runtime finds the class by its name, since <c>runtimeconfig.json</c> lists this assembly (buildTransitive/Skein.Training.targets).
/// </summary>
internal static class StartupHook
{
    public static void Initialize()
    {
        // Skein's launcher reads the output of its ranks as UTF-8.
        if (Environment.GetEnvironmentVariable(LauncherEnvironment.LauncherStoreVariable) == "1") SystemProcesses.Current.UseUtf8Console();
        if (NativeLibTorch.Status.Problem is { } problem) Exit(problem);

        // Otherwise model.to(CUDA) would put every rank's model on GPU 0, whose allocator never returns that memory.
        CurrentGpu.SelectForRank();
        try
        {
            DebugSession.AwaitDebugger();
        }
        catch (RendezvousException error)
        {
            Exit(error.Message);
        }
    }

    // An exception here would end in the runtime's own lines and a core dump.
    private static void Exit(string problem)
    {
        Console.Error.WriteLine($"skein: {problem}");
        Environment.Exit(1);
    }
}
