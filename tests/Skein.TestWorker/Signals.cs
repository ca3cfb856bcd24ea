using System.Diagnostics;
using Skein.Core.Platform;

namespace Skein.TestWorker;

/// <summary>A process for the tests of signals and process trees.</summary>
internal static class Signals
{
    /// <summary>
    /// Starts <paramref name="child"/> as a launcher would, if it is given, and prints its ID. Then it prints "ready", prints "save" for
    /// each request to save, and exits with 75 when it is asked to terminate.
    /// </summary>
    public static int Serve(string[] child)
    {
        SystemProcesses system = SystemProcesses.Current;
        using var terminated = new ManualResetEventSlim();
        using IDisposable save = system.Handle(ProcessSignal.Save, static () => Console.WriteLine("save"));
        using IDisposable terminate = system.Handle(ProcessSignal.Terminate, terminated.Set);
        string mark = Guid.NewGuid().ToString("N");
        using ProcessTree? sweeper = child.Length == 0 ? null : system.StartSweeper("SKEIN_TEST_SWEEP", mark);
        using ProcessTree? tree = child.Length == 0 ? null : system.Start(
            new ProcessStartInfo(child[0], child[1..]) { RedirectStandardOutput = true, Environment = { ["SKEIN_TEST_SWEEP"] = mark } });
        if (tree?.Process.StandardOutput.ReadLine() == "ready") Console.WriteLine(tree.Process.Id);
        Console.WriteLine("ready");
        return terminated.Wait(TimeSpan.FromMinutes(5)) ? 75 : 1;
    }
}
