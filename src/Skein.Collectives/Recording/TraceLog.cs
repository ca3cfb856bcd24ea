using System.Diagnostics.CodeAnalysis;
using Microsoft.Extensions.Logging;
using Skein.Core.Runs;

namespace Skein.Collectives.Recording;

/// <summary>The category of a span in a trace.</summary>
internal enum TraceKind
{
    /// <summary>A custom span recorded by user code.</summary>
    Other,

    /// <summary>A whole training step, measured from the end of the previous step.</summary>
    Step,

    /// <summary>Time spent loading samples or waiting for them.</summary>
    Data,

    /// <summary>The forward pass of the model or of one module.</summary>
    Forward,

    /// <summary>The backward pass of the model or of one module.</summary>
    Backward,

    /// <summary>The optimizer step, which updates the parameters.</summary>
    Optimizer,

    /// <summary>Waiting for a checkpoint, or writing it.</summary>
    Checkpoint,

    /// <summary>A collective, including the wait for other ranks.</summary>
    Communication,

    /// <summary>Waiting for other ranks, or for communication on another thread.</summary>
    Wait,

    /// <summary>A counter's value at one point in time.</summary>
    Counter,

    /// <summary>The transfer of one chunk of a collective from another rank.</summary>
    Chunk,
}

/// <summary>
/// Records a timeline of this process to <c>rank-N.trace</c> in the run directory when the job is launched with <c>--trace</c>. The
/// launcher merges the files into <c>trace.json</c>. With tracing off, a call costs one comparison. Thread-safe.
/// </summary>
[SuppressMessage("Design", "CA1001", Justification = "It lives as long as the process.")]
internal sealed class TraceLog
{
    /// <summary>The environment variable in which the launcher passes the <see cref="TraceSteps"/> to its ranks.</summary>
    public const string Variable = "SKEIN_TRACE";

    private static readonly TimeSpan BetweenLooks = TimeSpan.FromMilliseconds(250);

    private readonly TraceFile? file;
    private readonly TraceSteps steps;
    private long step = 1;
    private long stepBegan;
    private volatile bool isOn;

    internal TraceLog(Func<string, string?> read)
    {
        if (read(Variable) is not { Length: > 0 } told || read("SKEIN_RUN_DIR") is not { Length: > 0 } directory) return;
        try
        {
            steps = TraceSteps.Parse(told);
            int rank = int.Parse(read("RANK") ?? "0", CultureInfo.InvariantCulture);
            file = new TraceFile(
                Path.Combine(directory, RunFiles.RankTrace(rank)), rank,
                int.Parse(read("WORLD_SIZE") ?? "1", CultureInfo.InvariantCulture));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or FormatException)
        {
            LauncherEnvironment.CreateLogger().LogWarning(
                "rank {Rank} cannot write a trace: {Message}", read("RANK") ?? "0", error.Message);
            return;
        }

        // What is before the first step tells how far the ranks' clocks are apart.
        isOn = true;
        var looking = new Timer(static trace => ((TraceLog)trace!).Look(), this, BetweenLooks, BetweenLooks);
        AppDomain.CurrentDomain.ProcessExit += (_, _) =>
        {
            looking.Dispose();
            file.Flush();
        };
    }

    /// <summary>The trace log of this process.</summary>
    public static TraceLog OfThisProcess { get; } = new(Environment.GetEnvironmentVariable);

    /// <summary>True if tracing was requested for any step.</summary>
    public bool IsAsked => file is not null;

    /// <summary>True if the current step is being traced.</summary>
    public bool IsOn => isOn;

    /// <summary>Records a span on this thread. Spans of one thread must be nested or disjoint.</summary>
    /// <param name="kind">The category of the work.</param>
    /// <param name="name">The span's name. Use few distinct names, since each is stored.</param>
    /// <param name="began">The start, from <see cref="Stopwatch.GetTimestamp"/>.</param>
    /// <param name="ended">The end, from the same clock; 0 for now.</param>
    public void Add(TraceKind kind, string name, long began, long ended = 0)
    {
        if (!isOn) return;
        // The first step begins with its samples, or where a program reads these by itself, with its passes.
        if (stepBegan == 0 && kind is TraceKind.Data or TraceKind.Forward) stepBegan = began;
        Write(kind, name, RecorderFile.At(began), RecorderFile.At(ended == 0 ? Stopwatch.GetTimestamp() : ended));
    }

    /// <summary>Records the current value of a named counter in the trace.</summary>
    /// <param name="name">The counter's name. Use few distinct names, since each is stored.</param>
    /// <param name="value">The current value.</param>
    public void Count(string name, long value)
    {
        long now = RecorderFile.Now;
        if (isOn) Write(TraceKind.Counter, name, now, now, value);
    }

    /// <summary>Marks the end of a training step. <c>Trainer</c> and <c>strategy.Step</c> call it.</summary>
    public void EndStep()
    {
        if (file is null) return;
        long now = Stopwatch.GetTimestamp();
        if (steps.Contains(step) && stepBegan > 0) Write(TraceKind.Step, "step", RecorderFile.At(stepBegan), RecorderFile.At(now), step);
        if (step == steps.First) CountMemory();
        if (isOn && file.IsFull)
        {
            LauncherEnvironment.CreateLogger().LogWarning(
                "tracing stopped at step {Step}: the event limit is reached or the disk is full; select steps with --trace steps=A..B",
                step);
        }

        step++;
        stepBegan = now;
        isOn = steps.Contains(step) && !file.IsFull;
    }

    /// <summary>Adds a collective.</summary>
    internal void Add(in CallSignature call, string group, bool failed, long began, long nanoseconds) => Write(
        failed ? TraceKind.Other : TraceKind.Communication, failed ? $"{call.Code}, failed" : call.Code.ToString(), began,
        began + nanoseconds, call.Sequence, call.Count * call.Type.Size(), group);

    /// <summary>Adds a piece of a collective that has just arrived, and returns the time, as the recorder has it.</summary>
    internal long AddChunk(int from, long bytes, long began)
    {
        long now = RecorderFile.Now;
        Write(TraceKind.Chunk, "chunk", began, now, from, bytes);
        return now;
    }

    /// <summary>Brings what there is to the file.</summary>
    internal void Flush() => file?.Flush();

    // Beside the steps. Ranks wait for each other: what each did at a time of its own within them would hold up all.
    private void Look()
    {
        if (Volatile.Read(ref stepBegan) > 0) CountMemory();
        Flush();
    }

    private void CountMemory()
    {
        if (!isOn) return;
        Count("resident memory", Environment.WorkingSet);
        Count("managed memory", GC.GetTotalMemory(forceFullCollection: false));
    }

    private void Write(TraceKind kind, string name, long began, long ended, long number = 0, long bytes = 0, string group = "") =>
        file!.Add(new TraceRecord { Kind = kind, Began = began, Ended = ended, Number = number, Bytes = bytes }, name, group);
}
