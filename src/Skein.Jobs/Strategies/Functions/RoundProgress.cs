using System.Runtime.InteropServices;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>
/// How far each worker has come in a round. A driver that is stopped stores it, and a resumed one continues from the workers' files.
/// </summary>
/// <param name="Request">The request with which every worker began the round.</param>
/// <param name="Workers">The progress by worker.</param>
internal sealed record RoundProgress(Invocation Request, WorkerProgress[] Workers)
{
    /// <summary>The job's totals of the <see cref="Invoker"/> when the driver stopped.</summary>
    public long Invocations { get; init; }

    /// <inheritdoc cref="Invocations"/>
    public long Retries { get; init; }

    /// <inheritdoc cref="Invocations"/>
    public double Seconds { get; init; }

    public static RoundProgress Begin(Invocation request, int workers) =>
        new(request, [.. Enumerable.Repeat(new WorkerProgress(request.From, [], 0), workers)]);

    /// <summary>Returns whether another request would train the same steps in the same way.</summary>
    public bool Matches(Invocation other) => Request.Until.Step == other.Until.Step
        && (Request.Job, Request.Data, Request.BaseChecksum) == (other.Job, other.Data, other.BaseChecksum);

    public bool HasFinished(int worker) => Workers[worker].Reached.Step == Request.Until.Step;

    public bool HasStepped(int worker) => Workers[worker].Reached != Request.From;

    /// <summary>Returns the request for the rest of a worker's steps.</summary>
    public Invocation CreateRequest(int worker) => Request with
    {
        Worker = worker,
        From = Workers[worker].Reached,
        IsSynchronized = Request.IsSynchronized && !HasStepped(worker),
    };

    /// <summary>Adds the answer to that request. Different workers may be added at the same time.</summary>
    public void Add(int worker, InvocationResult result)
    {
        WorkerProgress before = Workers[worker];
        StateKey reached = Request.Until with { Step = before.Reached.Step + result.Steps };
        byte[] outcomes = worker == 0 ? [.. before.Outcomes, .. result.Outcomes.AsSpan(0, 2 * sizeof(float) * result.Steps)] : [];
        Workers[worker] = new(reached, outcomes, before.TrainingSeconds + result.TrainingSeconds);
    }

    /// <summary>Returns the first worker's result of each step.</summary>
    public StepOutcome[] ListOutcomes()
    {
        float[] numbers = MemoryMarshal.Cast<byte, float>(Workers[0].Outcomes).ToArray();
        return [.. numbers.Chunk(2).Select(static pair => new StepOutcome(pair[0], false, pair[1]))];
    }
}

/// <summary>One worker's part of a <see cref="RoundProgress"/>.</summary>
/// <param name="Reached">Its latest files.</param>
/// <param name="Outcomes">As in <see cref="InvocationResult.Outcomes"/>; only the first worker's are kept.</param>
/// <param name="TrainingSeconds">The time of its steps.</param>
internal sealed record WorkerProgress(StateKey Reached, byte[] Outcomes, double TrainingSeconds);
