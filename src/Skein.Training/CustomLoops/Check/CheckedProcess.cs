using System.Reflection;
using System.Runtime.InteropServices;
using Skein.Core.Files;
using Skein.Core.Platform.Linux;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Prepares a checked process, before the program's first line: keeps it away from the user's files, makes its runs comparable, and keeps
/// it from training without a <see cref="DistributedLoop"/>.
/// </summary>
internal static class CheckedProcess
{
    public const string NoLoop = "the program trains without a DistributedLoop, and only such a loop can be checked: create one before the "
        + "first backward pass";

    // Gradients are off until the program creates a loop, also after an await. Any other training thus fails in its first backward pass.
    private static readonly AsyncLocal<bool> IsProgramThread =
        new(static change => set_grad_enabled(LoopCount > 0 || !change.CurrentValue));

    private static int loopCount;

    /// <summary>The number of loops that the program has created; always 0 if the ranks are threads.</summary>
    public static int LoopCount => loopCount;

    private static int Rank => int.TryParse(Environment.GetEnvironmentVariable("RANK"), out int rank) ? rank : 0;

    public static void Prepare()
    {
        if (CheckPlan.OfProcess is not { } plan) return;
        if (Rank == 0) plan.ReportProgress();
        if (plan.Files is { } files) EnterPrivateFiles(plan, files);

        // Without manual_seed, every process has a random seed of 64 bits. Each rank still gets its own, but the same in every run.
        if (random.initial_seed() is < 0 or > uint.MaxValue) DeviceGenerator.SeedAll(uint.MaxValue - Rank);

        CustomLoopCheck.BeforeAttach = RequireLoop;
        IsProgramThread.Value = true;
        AppDomain.CurrentDomain.FirstChanceException += static (_, thrown) =>
        {
            bool lacksGraph = thrown.Exception is ExternalException { Message: var text }
                && text.Contains("does not require grad", StringComparison.Ordinal);
            if (lacksGraph) RequireLoop();
        };
    }

    public static void BeginLoop()
    {
        if (CheckPlan.OfProcess is not null && Interlocked.Increment(ref loopCount) == 1) set_grad_enabled(true);
    }

    private static void EnterPrivateFiles(CheckPlan plan, PrivateFiles files)
    {
        // Skein keeps patched libraries in its cache, and drivers write to /dev and /proc.
        string[] writable = [plan.Scratch, UserCache.Usual() ?? plan.Scratch, "/dev", "/proc"];
        bool isConfined = Landlock.TryConfineWrites(writable);
        if (!isConfined && Assembly.GetEntryAssembly()?.EntryPoint is { } entryPoint)
        {
            var writes = new UnguardedWrites(ProgramCalls.ReadMethod(entryPoint));
            if (writes.FindRisk(files) is { } risk) Refuse(plan, risk);
            // A program that writes nothing is better off with all its data.
            if (writes.Example is null && files.LacksLinks) return;
        }

        Directory.SetCurrentDirectory(files.Map(Directory.GetCurrentDirectory()));
        string temporary = files.Map(Path.GetTempPath());
        Environment.SetEnvironmentVariable(OperatingSystem.IsWindows() ? "TMP" : "TMPDIR", temporary);
    }

    /// <summary>Ends a checked program that is about to train, unless it has created a loop.</summary>
    private static void RequireLoop()
    {
        if (LoopCount == 0 && CheckPlan.OfProcess is { } plan) Refuse(plan, NoLoop);
    }

    private static void Refuse(CheckPlan plan, string obstacle)
    {
        new CheckTrace { Obstacle = obstacle }.Write(plan.Folder, Rank);
        plan.Exit();
    }
}
