using Skein.Training.Data;
using Skein.Training.Strategies;

namespace Skein.Training.Loop.Sharing;

/// <summary>
/// Runs one global step on an asynchronous worker. Each global batch is split into <em>chunks</em>, which the workers acquire from a queue.
/// This worker runs one optimizer step for each chunk that it has acquired, so a fast worker may run several, and a slow worker none.
/// </summary>
/// <remarks>
/// The training loop still passes through every global step on every worker, so that schedules and callbacks count as in synchronous
/// training. It enumerates <see cref="Read"/>, whose steps are empty, and calls <see cref="Train"/> for each. The samples come from a
/// second sequence, that of this worker's chunks.
/// </remarks>
/// <param name="work">Tracks the chunks that this worker has acquired.</param>
/// <param name="locate">Returns the samples for an epoch and a range within it.</param>
internal sealed class ChunkedSteps<TBatch>(SharedWork work, Func<int, SampleRange, SharedSamples<TBatch>> locate)
{
    private IEnumerator<SharedSamples<TBatch>>? chunkReader;

    // A step without local samples repeats the last loss.
    private StepOutcome lastOutcome;

    /// <summary>
    /// Yields the global steps, which carry no local samples. Meanwhile it keeps the reader of the chunks open for <see cref="Train"/>.
    /// </summary>
    public IEnumerable<SharedSamples<TBatch>> Read(IEnumerable<SharedSamples<TBatch>> steps, IEnumerable<SharedSamples<TBatch>> chunks)
    {
        using (chunkReader = chunks.GetEnumerator())
        {
            chunkReader.MoveNext();
            foreach (SharedSamples<TBatch> step in steps) yield return step;
        }
    }

    /// <summary>Trains this worker's chunks of the current global step. Returns their mean loss, and their number of samples.</summary>
    public (StepOutcome Outcome, int LocalSamples) Train(FitState fit, OptimizerStep<TBatch> step)
    {
        work.TrainAdopted ??= CreateAdoptedStep(fit, step);
        work.ReplaceLostWorkers();
        double loss = 0;
        double weight = 0;
        int samples = 0;
        while (work.HasChunkOfStep)
        {
            SharedSamples<TBatch> chunk = chunkReader!.Current;
            work.BeginChunk();
            lastOutcome = Run(fit, step, chunk);
            work.FinishChunk();
            loss += (double)lastOutcome.Loss * lastOutcome.Weight * chunk.Count;
            weight += (double)lastOutcome.Weight * chunk.Count;
            samples += chunk.Count;

            StepPhase before = fit.Clock.Enter(StepPhase.Data);
            chunkReader.MoveNext();
            fit.Clock.Enter(before);
        }

        if (weight > 0) lastOutcome = new StepOutcome((float)(loss / weight), Stop: false, (float)(weight / samples));
        // Stop does not end the fit here: it makes the workers all-reduce their requests to stop or save after this step.
        return (lastOutcome with { Stop = work.IsNegotiationStep }, samples);
    }

    private static StepOutcome Run(FitState fit, OptimizerStep<TBatch> step, SharedSamples<TBatch> chunk)
    {
        step.Batch.MoveTo(chunk);
        // Requests to stop or save travel through the queue, not through the step.
        step.Batch.Requests = ControlRequests.None;
        return step.Run(fit.Position);
    }

    /// <summary>Returns the action that trains a chunk that this worker has taken over from a lost worker.</summary>
    private Action<int, SampleRange> CreateAdoptedStep(FitState fit, OptimizerStep<TBatch> step) => (epoch, range) =>
    {
        using SharedSamples<TBatch> chunk = locate(epoch, range);
        Run(fit, step, chunk);
    };
}
