using System.Reflection;
using Skein.Core.Files;
using Skein.Core.Platform.Linux;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Prepares a checked process, before the program's first line: keeps it away from the user's files, and makes its runs comparable.
/// </summary>
internal static class CheckedProcess
{
    public const string NoLoop = "the program trains without a DistributedLoop, and only such a loop can be checked";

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
        RankDevice.MayShare = true;
    }

    public static void BeginLoop()
    {
        if (CheckPlan.OfProcess is not null) Interlocked.Increment(ref loopCount);
    }

    private static void EnterPrivateFiles(CheckPlan plan, PrivateFiles files)
    {
        // Skein keeps patched libraries in its cache.
        string[] writable = [plan.Scratch, UserCache.Usual() ?? plan.Scratch, .. Landlock.FoldersOfDrivers];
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
        foreach (string variable in (string[])["TMP", "TMPDIR"]) Environment.SetEnvironmentVariable(variable, temporary);
    }

    /// <summary>
    /// Ends a checked program that attaches a strategy without a loop, as a <see cref="Trainer"/> does, which could save to a bucket. Plain
    /// TorchSharp code may train before the loop, as for a teacher model.
    /// </summary>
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
