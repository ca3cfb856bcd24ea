using System.Diagnostics;
using System.Runtime.InteropServices;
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

    /// <summary>Does to this process what Windows does when its console closes, and prints "saved" if two handlers are called.</summary>
    public static int CloseConsole()
    {
        const int CloseEvent = 2;
        using var calls = new CountdownEvent(2);
        using IDisposable first = SystemProcesses.Current.Handle(ProcessSignal.Terminate, () => calls.Signal());
        using IDisposable second = SystemProcesses.Current.Handle(ProcessSignal.Terminate, () => calls.Signal());
        nint routine = NativeLibrary.GetExport(NativeLibrary.Load("kernel32"), "CtrlRoutine");
        new Thread(() => Marshal.GetDelegateForFunctionPointer<ConsoleEvent>(routine)(CloseEvent)) { IsBackground = true }.Start();
        Console.WriteLine(calls.Wait(TimeSpan.FromSeconds(15)) ? "saved" : "not saved");
        return 0;
    }

    private delegate int ConsoleEvent(nint kind);
}
