using Skein.Collectives.Recording;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Core.Chaos;
using Skein.Hosting.Launching.Hangs;
using Skein.Hosting.Observability;

namespace Skein.Jobs.Settings;

/// <summary>
/// Parses the options of a <see cref="JobSpec"/> that concern the launcher, which <c>skein launch</c> has too. Invalid values throw a
/// <see cref="UsageException"/> or a <see cref="FormatException"/>.
/// </summary>
internal static class LaunchSettings
{
    /// <summary>How often an elastic job restarts workers that exit with an error.</summary>
    public const int DefaultRestarts = 3;

    private const double DefaultGrace = 30, MaxSlowdown = 1000;

    /// <summary>True in one process of a job: the launching one, or rank 0 if a launcher such as srun started the workers.</summary>
    internal static bool SpeaksForJob => !LauncherEnvironment.HasRank()
        || (LauncherEnvironment.Read().Rank == 0 && Environment.GetEnvironmentVariable(JobSpec.Variable) is null);

    /// <summary>Returns the range of world sizes; null for a fixed size.</summary>
    /// <param name="spec">The job.</param>
    /// <param name="started">The number of workers that are started, which must be in the range; null skips the check.</param>
    public static ElasticSize? ReadElastic(JobSpec spec, int? started)
    {
        // A worker's launcher has checked the range, and may have started more workers since.
        if (spec.Elastic is not { } text) return LauncherEnvironment.HasRank() ? LauncherEnvironment.Read().Elastic : null;
        var size = ElasticSize.Parse(text);
        return started is not { } count || (count >= size.Least && count <= size.Most) || LauncherEnvironment.HasRank()
            ? size
            : throw new UsageException($"--elastic is {size}, but {count} workers are started: start from {size.Least} to {size.Most}");
    }

    /// <summary>Returns the time allowed for saving after SIGTERM.</summary>
    public static TimeSpan ReadGrace(JobSpec spec) =>
        TimeSpan.FromSeconds(spec.Check("--grace").Grace ?? LauncherGrace.Read()?.TotalSeconds ?? DefaultGrace);

    /// <summary>Returns the faults to inject into a job of <paramref name="ranks"/> ranks; null for none.</summary>
    public static FaultPlan? ReadFaults(JobSpec spec, int ranks)
    {
        if (spec.Check("--chaos-seed").Chaos is not { } text) return null;
        RequireLauncher("--chaos", InjectedFaults.Variable);
        return FaultPlan.Parse(text, spec.ChaosSeed ?? spec.Seed ?? 0, ranks);
    }

    /// <summary>Returns the steps to trace; null for none.</summary>
    public static TraceSteps? ReadTrace(JobSpec spec)
    {
        if (spec.Trace is not { } steps) return null;
        RequireLauncher("--trace", TraceLog.Variable);
        return steps.Length == 0 ? TraceSteps.All : TraceSteps.Parse(steps);
    }

    /// <summary>Returns the settings of hang detection; null if it is off.</summary>
    public static HangOptions? ReadHangs(JobSpec spec) => spec.Check("--hang-after", "--on-hang").HangAfter is { } seconds
        ? new HangOptions(TimeSpan.FromSeconds(seconds), spec.OnHang != "go-on", Print)
        : null;

    /// <summary>Parses the value of <c>--straggler</c>.</summary>
    public static (int Rank, double Factor) ReadStraggler(string text, int worldSize)
    {
        if (text.Split(':') is [var first, var second] && Usage.TryParseNumber(first, out int rank)
            && Usage.TryParseNumber(second, out double factor) && rank >= 0 && rank < worldSize && factor is >= 1 and <= MaxSlowdown)
        {
            return (rank, factor);
        }

        throw new UsageException(
            $"--straggler is '{text}': expected RANK:FACTOR, with a rank from 0 to {worldSize - 1} and a factor from 1 to {MaxSlowdown}");
    }

    private static void RequireLauncher(string option, string variable)
    {
        if (!LauncherEnvironment.HasRank() || Environment.GetEnvironmentVariable(variable) is not null) return;
        throw new UsageException($"{option} must be passed to the launcher (skein launch), not to an individual rank");
    }

    private static void Print(HangReport report)
    {
        // Every hang needs its heading, and Raise would print a repeated one only once.
        var notice = new Notice(NoticeCode.NoProgress, $"no rank has made progress for {report.Silence.TotalSeconds:0} s");
        NoticeLog.Record(notice);
        HostProcess.WriteNotice(notice);
        foreach (Finding finding in report.Findings) Messages.Inform($"  {finding.Cause}: {finding.Evidence}");
        foreach (HungRank rank in report.Ranks)
        {
            Messages.Inform($"  rank {rank.Rank} is in{(rank.StacksFile is null ? "" : $" (all threads: {rank.StacksFile})")}");
            foreach (string frame in rank.At) Messages.Inform($"    {frame}");
        }
    }
}
