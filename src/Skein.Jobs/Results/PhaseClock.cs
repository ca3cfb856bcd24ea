using System.Diagnostics;

namespace Skein.Jobs.Results;

/// <summary>The parts of a job, as <see cref="TrainSummary.PhaseSeconds"/> names them.</summary>
internal enum JobPhase { Start, Prepare, Fit, Score, Save }

/// <summary>Adds up the time that a worker spends in each phase, beginning with <see cref="JobPhase.Start"/>. Thread-safe.</summary>
internal sealed class PhaseClock
{
    private static readonly string[] Names = ["start", "prepare", "fit", "score", "save"];
    private static int commands;

    private readonly double[] seconds = new double[Names.Length];
    private long entered = Stopwatch.GetTimestamp();
    private JobPhase current;

    /// <summary>Called whenever a phase is entered. Tests inject faults there.</summary>
    public Action<JobPhase>? Entering { get; set; }

    /// <summary>Counts the time since the process started, if this is the first job of a command.</summary>
    public void IncludeProcessStart()
    {
        if (Interlocked.Increment(ref commands) > 1) return;
        using var process = Process.GetCurrentProcess();
        lock (seconds)
        {
            seconds[(int)JobPhase.Start] = Math.Max(0, (DateTime.UtcNow - process.StartTime.ToUniversalTime()).TotalSeconds);
            entered = Stopwatch.GetTimestamp();
        }
    }

    /// <summary>Ends the current phase. A phase may be entered several times.</summary>
    public void Enter(JobPhase phase)
    {
        Entering?.Invoke(phase);
        lock (seconds)
        {
            long now = Stopwatch.GetTimestamp();
            seconds[(int)current] += Stopwatch.GetElapsedTime(entered, now).TotalSeconds;
            entered = now;
            current = phase;
        }
    }

    /// <summary>Returns the seconds of each phase so far.</summary>
    public IReadOnlyDictionary<string, double> Read()
    {
        lock (seconds)
        {
            Enter(current);
            Dictionary<string, double> all = [];
            for (int phase = 0; phase < Names.Length; phase++) all[Names[phase]] = Math.Round(seconds[phase], 3);
            return all;
        }
    }
}
