using System.Diagnostics;
using Skein.Collectives;
using Skein.ParameterServer.Control;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>
/// The work of a worker of an elastic job: chunks of an epoch, which the coordinator hands out one by one, each counted once. What is left
/// of an epoch only the coordinator knows, so that a fit begins with the first epoch of which something is, whatever this worker did of it.
/// </summary>
internal sealed class WorkChunks(CoordinatorClient coordinator, int workers, TrainedRanges trained)
{
    private int epoch;
    private (int Epoch, int Samples) skipped;
    private SampleRange samples;
    private int? pushed;

    /// <summary>The chunk that the next push comes from.</summary>
    public (int Epoch, int Chunk)? Current { get; private set; }

    /// <summary>
    /// Returns the place where the job's first fit begins: where the trainer says that an earlier job has ended, the same on all workers.
    /// </summary>
    public TrainingPosition Begin(TrainingPosition at, DistributedSampler sampler)
    {
        epoch = at.Epoch;
        long prefix = (long)at.Step * sampler.GlobalBatchSize(0);
        // An elastic job's position counts the chunks of one worker, which are scattered over the epoch.
        bool isPrefix = at.Samples == 0 || at.Samples == prefix;
        skipped = (epoch, isPrefix ? (int)prefix : 0);
        return at.AtEpoch(epoch);
    }

    /// <summary>
    /// Returns the place where a later fit begins. Called while all workers are between two fits, so that they find the same.
    /// </summary>
    public TrainingPosition Continue(TrainingPosition at, DistributedSampler sampler)
    {
        while (coordinator.WorkLeftAsync(epoch, Divide(sampler, epoch).Chunks).Block() == 0) epoch++;
        return at.AtEpoch(epoch);
    }

    /// <summary>Takes chunks of the sampler's epoch until it is complete.</summary>
    /// <param name="sampler">Set to the epoch.</param>
    /// <param name="waited">Told how long each took to come.</param>
    public IEnumerable<SampleRange> Take(DistributedSampler sampler, Action<TimeSpan> waited)
    {
        epoch = sampler.Epoch;
        (int start, int size, int chunks) = Divide(sampler, epoch);
        pushed = null;
        try
        {
            while (true)
            {
                long asked = Stopwatch.GetTimestamp();
                WorkItem item = coordinator.TakeWorkItemAsync(epoch, chunks, pushed).Block();
                waited(Stopwatch.GetElapsedTime(asked));
                pushed = null;
                if (item.Chunk is not { } taken) break;
                Current = (epoch, taken);
                int first = start + (taken * size), count = Math.Min(size, sampler.Length - first);
                samples = new SampleRange(first, count, count);
                RecordCompleted(item, chunk => Math.Min(start + (chunk * size), sampler.Length));
                if (trained.Covers(epoch, samples)) Pushed();
                else yield return samples;
            }
        }
        finally
        {
            // The fit ended within the epoch: others must not wait for this chunk. One that was not pushed is given to them.
            Current = null;
            if (pushed is { } done) coordinator.CompleteWorkAsync(epoch, chunks, done).Block();
        }
    }

    /// <summary>The servers have the gradients of <see cref="Current"/>.</summary>
    public void Pushed()
    {
        pushed = Current?.Chunk;
        if (pushed is not null) trained.Add(epoch, samples.Start, samples.Start + samples.Count);
    }

    private void RecordCompleted(WorkItem item, Func<int, int> startOf)
    {
        int from = 0;
        foreach (int gap in item.Unfinished.Append(item.Next))
        {
            trained.Add(epoch, from, startOf(gap));
            from = startOf(gap + 1);
        }
    }

    private (int Start, int Size, int Chunks) Divide(DistributedSampler sampler, int of)
    {
        int start = of == skipped.Epoch ? Math.Min(skipped.Samples, sampler.Length) : 0;
        int size = Math.Max(1, sampler.GlobalBatchSize(0) / workers);
        return (start, size, (sampler.Length - start + size - 1) / size);
    }
}
