using System.Diagnostics;
using Skein.ParameterServer.Staleness;

namespace Skein.ParameterServer.Shards;

/// <summary>
/// The reads of a shard by its workers: pulls, which wait until the consistency allows them, and what each worker has by its
/// last one. Not thread-safe.
/// </summary>
internal sealed unsafe class ShardPulls(
    JobSettings settings, Consistency consistency, ClockTable clocks, ShardCounts counts, ShardAnswers answers)
{
    private readonly List<ShardRequest> waiting = [];
    private readonly Dictionary<int, long> versions = [];
    private readonly Dictionary<int, float[]> parameters = [];

    /// <summary>The updates since the worker's last pull.</summary>
    public long Staleness(int worker, ShardModel model) => model.Version - versions.GetValueOrDefault(worker, model.Version);

    /// <summary>The parameters of the worker's last pull, where the job compensates delays.</summary>
    public float[]? Parameters(int worker) => parameters.GetValueOrDefault(worker);

    public void Add(ShardRequest pull) => waiting.Add(pull);

    /// <summary>A connection was closed; what it asked for needs no answer.</summary>
    public void Forget(ShardConnection peer) => waiting.RemoveAll(pull => pull.Peer == peer);

    /// <summary>Answers pulls that have waited too long, naming whom they waited for.</summary>
    public void Expire(bool initialized)
    {
        foreach (ShardRequest pull in waiting.ToArray())
        {
            if (Stopwatch.GetElapsedTime(pull.Arrived).TotalSeconds <= settings.TimeoutSeconds) continue;
            waiting.Remove(pull);
            string reason = initialized
                ? $"for {clocks.Behind(pull.Header.Clock, consistency.Bound ?? 0)}"
                : "for the initial parameters, which no worker has sent";
            pull.Peer.Refuse(
                pull.Header,
                $"worker {pull.Worker} waited {settings.TimeoutSeconds:0.#} s at clock {pull.Header.Clock} "
                + $"in server shard {counts.Shard} {reason} ({consistency})");
        }
    }

    /// <summary>Answers those that may be.</summary>
    /// <param name="model">What they read.</param>
    /// <param name="last">What the answers tell of the step before.</param>
    public void Serve(ShardModel model, StepSum last)
    {
        if (waiting.Count == 0 || !model.Initialized) return;
        long minimum = clocks.Minimum;
        for (int i = 0; i < waiting.Count;)
        {
            ShardRequest pull = waiting[i];
            if (pull.Header.Clock < 0 || consistency.Bound is not { } bound || pull.Header.Clock - bound <= minimum)
            {
                waiting.RemoveAt(i);
                if (pull.Header.Kind == MessageKind.Pull) Serve(pull, model, last, minimum);
                else answers.Answer(pull, new MessageHeader { Kind = MessageKind.Norm, Weight = last.SquaredNorm });
            }
            else
            {
                i++;
            }
        }

        ServerInstruments.Waiting.Record(waiting.Count);
    }

    /// <summary>Answers a request for rows alone.</summary>
    public void ServeRows(ShardRequest request, ShardModel model)
    {
        counts.RowPulls++;
        var rows = ParameterValues.ChangedSince(model, model.Version, request.Rows);
        request.Peer.Send(
            new MessageHeader { Kind = MessageKind.Rows, Sequence = request.Header.Sequence, PayloadBytes = rows.Bytes }, rows);
    }

    private void Serve(ShardRequest pull, ShardModel model, StepSum last, long minimum)
    {
        counts.Pulls++;
        if (pull.Header.Clock >= 0 && clocks.Contains(pull.Worker)) counts.ClockStaleness.Add(Math.Max(0, pull.Header.Clock - minimum));
        versions[pull.Worker] = model.Version;
        if (settings.DelayCompensation > 0 && !consistency.Synchronous) Keep(pull.Worker, model);
        var values = ParameterValues.ChangedSince(model, pull.Header.Version, pull.Rows);
        var answer = new MessageHeader
        {
            Kind = MessageKind.Parameters,
            Sequence = pull.Header.Sequence,
            Clock = pull.Header.Clock,
            Version = model.Version,
            Loss = last.Loss,
            Weight = last.Weight,
            Flags = values.Extent | (last.Stop ? MessageFlags.Stop : MessageFlags.None),
            PayloadBytes = values.Bytes,
        };

        // A synchronous worker must not be a step ahead of the backup when that takes over.
        if (consistency.Synchronous) answers.Answer(pull, answer, values);
        else pull.Peer.Send(answer, values);
    }

    private void Keep(int worker, ShardModel model)
    {
        int length = checked((int)model.Layout.DenseLength);
        if (!parameters.TryGetValue(worker, out float[]? kept)) parameters[worker] = kept = new float[length];
        new ReadOnlySpan<float>(model.Parameters, length).CopyTo(kept);
    }
}
