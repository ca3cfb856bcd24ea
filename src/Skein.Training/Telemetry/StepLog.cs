using System.Diagnostics;
using TorchSharp;

namespace Skein.Training.Telemetry;

/// <summary>
/// Writes one line of JSON per step, with its metrics, time breakdown and resource usage. Unless <see cref="IsBatched"/> is set, each line
/// is written at the end of its step, so it survives a crash. Call it from <see cref="Trainer{TBatch}.StepCompleted"/>. A program under
/// <c>skein launch --run-dir</c> does not need one: its trainers record their steps automatically. Not thread-safe.
/// </summary>
/// <remarks>
/// The log has no size limit. If it writes to the rank's file in the run directory, Skein leaves that file to it.
/// While the disk is full, up to 4 MiB of lines of each log or metrics file wait in memory. Later lines are dropped until there is space.
/// </remarks>
internal sealed class StepLog
{
    // Reading the operating system's counters takes as long as a short step.
    private static readonly long SystemInterval = Stopwatch.Frequency / 5;
    private static readonly TimeSpan LongestWait = TimeSpan.FromMilliseconds(500);

    private readonly Stream stream;
    private readonly Func<long>? bytesSent;
    private readonly TimeProvider clock;
    private readonly long start;
    private readonly Lock gate = new();
    private readonly Queue<StepFields> waiting = new();
    private readonly StepWindow window = new();
    private readonly NumberLines lines = new();
    private readonly SampledSteps sampled = new();
    private ProcessUsage before = ProcessUsage.Now();
    private long bytesBefore;
    private EvaluationReport? evaluation;
    private TimeSpan processorOfStep;
    private TimeSpan latest;
    private long steps;
    private int stepsUnread;
    private bool isWatched;

    /// <summary>Creates a log.</summary>
    /// <param name="stream">Receives each line in a single write; its owner disposes it.</param>
    /// <param name="bytesSent">Returns how many bytes this rank has sent so far; null if that is unknown.</param>
    public StepLog(Stream stream, Func<long>? bytesSent = null) : this(stream, bytesSent, TimeProvider.System) { }

    internal StepLog(Stream stream, Func<long>? bytesSent, TimeProvider clock)
    {
        (this.stream, this.bytesSent, this.clock, start) = (stream, bytesSent, clock, clock.GetTimestamp());
        bytesBefore = bytesSent?.Invoke() ?? 0;
    }

    /// <summary>
    /// Whether to buffer lines and write them about five times per second (at most half a second late), since a write costs about 1% of a 7
    /// ms step. A killed process then loses its last lines. Call <see cref="Flush"/> after the last step.
    /// </summary>
    public bool IsBatched { get; init; }

    /// <summary>Limits the growth of the file; null for one line per step.</summary>
    internal StepAggregator? Aggregator { get; init; }

    /// <summary>Copies each line to another file, and returns the bytes that it wrote.</summary>
    internal Func<StepWindow, int>? Copy { get; init; }

    /// <summary>Writes the JSON line for a completed training step.</summary>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void Add(StepInfo step)
    {
        stepsUnread++;
        steps++;
        // Read often at first, or the first step's CPU time, which includes compilation, would be attributed to many steps.
        bool reads = sampled.Next(SystemInterval) || long.IsPow2(steps);
        ProcessUsage usage = reads ? ProcessUsage.Now() : before with { GarbageCollection = GC.GetTotalPauseDuration() };
        if (reads) (processorOfStep, stepsUnread) = ((usage.Processor - before.Processor) / stepsUnread, 0);
        long bytes = bytesSent?.Invoke() ?? 0;
        var entry = new StepFields(
            step, evaluation, clock.GetElapsedTime(start), bytesSent is null ? null : bytes - bytesBefore, torch.Tensor.TotalCount,
            usage.Since(before) with { Processor = processorOfStep });
        (before, bytesBefore, evaluation) = (usage, bytes, null);
        lock (gate)
        {
            waiting.Enqueue(entry);
            latest = entry.Elapsed;
            // A run resumes after a checkpoint, and needs the lines up to there.
            if (!IsBatched || reads || !float.IsFinite(step.Loss) || step.Phases.Checkpoint > TimeSpan.Zero) Write(closesWindow: false);
            if (waiting.Count + window.Steps == 0 || isWatched) return;
            isWatched = true;
            new Thread(Watch) { IsBackground = true, Name = "skein metrics" }.Start();
        }
    }

    /// <summary>
    /// Logs an evaluation result as part of the next step's line, because that step's loss is computed with the same parameters. Call it
    /// from <see cref="Trainer{TBatch}.EvaluationCompleted"/>.
    /// </summary>
    public void Add(EvaluationInfo measured) => Add(measured.Report);

    /// <summary>Logs a step that this rank abandoned because its loss was NaN or infinite.</summary>
    /// <param name="step">As <see cref="StepInfo.Step"/>.</param>
    /// <exception cref="IOException">The line cannot be written.</exception>
    public void AddUnfinished(long step)
    {
        lock (gate)
        {
            Flush();
            window.AddStep(step, ownLossIsFinite: false);
            window.Add("loss", double.NaN, FieldKind.Single);
            Flush();
        }
    }

    /// <summary>Writes any lines buffered by <see cref="IsBatched"/>.</summary>
    /// <exception cref="IOException">They cannot be written.</exception>
    public void Flush()
    {
        lock (gate) Write(closesWindow: true);
    }

    internal void Add(EvaluationReport report) => evaluation = report;

    private void Write(bool closesWindow)
    {
        while (waiting.TryDequeue(out StepFields entry))
        {
            bool isUnusual = Aggregator?.SinglesOut(entry.Step, entry.Evaluation is not null, entry.Elapsed) ?? false;
            bool isAllowed = Aggregator?.AllowsLine(entry.Elapsed) ?? true;
            if (isUnusual || entry.Step.Step != window.Step + 1) CloseWindow(fromReserve: !isAllowed);
            entry.AddTo(window);
            if (isAllowed || isUnusual) CloseWindow(fromReserve: !isAllowed);
        }

        if (closesWindow) CloseWindow(fromReserve: false);
        if (lines.Length > 0) lines.WriteTo(stream);
    }

    private void CloseWindow(bool fromReserve)
    {
        if (window.Steps == 0) return;
        try
        {
            int length = lines.Length;
            window.Format(lines);
            int bytes = lines.Length - length + (Copy?.Invoke(window) ?? 0);
            Aggregator?.Spend(bytes, fromReserve);
        }
        finally
        {
            window.Clear();
        }
    }

    // The next step may never end. A timer would wake a pool thread each time, which then spins on a core that is training.
    private void Watch()
    {
        for (TimeSpan? wait = LongestWait; wait is { } time; wait = WriteIfLate()) Thread.Sleep(time);
    }

    /// <returns>The time until a line may be late; null if everything is written and no step has ended for that long.</returns>
    private TimeSpan? WriteIfLate()
    {
        lock (gate)
        {
            TimeSpan now = clock.GetElapsedTime(start);
            TimeSpan left = (waiting.TryPeek(out StepFields first) ? first.Elapsed : latest) + LongestWait - now;
            if (left > TimeSpan.Zero) return left + TimeSpan.FromMilliseconds(1);
            try
            {
                Write(closesWindow: false);
                if (window.Steps > 0 && Aggregator?.AllowsLine(now) == false) return LongestWait;
                Write(closesWindow: true);
            }
            catch (Exception error) when (error is IOException or ObjectDisposedException)
            {
                // The next step reports the failure, if there is one.
            }

            isWatched = false;
            return null;
        }
    }
}
