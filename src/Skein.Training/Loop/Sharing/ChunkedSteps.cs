using Skein.Training.Data;
using Skein.Training.Telemetry;

namespace Skein.Training;

/// <summary>Trains each of the job's steps as one strategy step for each chunk that this rank has taken of it.</summary>
/// <param name="work">This rank's part in the fit.</param>
/// <param name="locate">Returns a range of the samples of any epoch.</param>
internal sealed class ChunkedSteps<TBatch>(SharedWork work, Func<int, SampleRange, SharedSamples<TBatch>> locate)
{
    private IEnumerator<SharedSamples<TBatch>>? reader;

    // A step without local samples repeats the last loss.
    private StepOutcome lastOutcome;

    /// <summary>Yields the job's steps, which have no local samples, and meanwhile reads the chunks for <see cref="Train"/>.</summary>
    public IEnumerable<SharedSamples<TBatch>> Read(IEnumerable<SharedSamples<TBatch>> steps, IEnumerable<SharedSamples<TBatch>> chunks)
    {
        using (reader = chunks.GetEnumerator())
        {
            reader.MoveNext();
            foreach (SharedSamples<TBatch> step in steps) yield return step;
        }
    }

    /// <inheritdoc cref="BatchSource{TBatch}.Train"/>
    public (StepOutcome Outcome, int LocalSamples) Train(FitState fit, OptimizerStep<TBatch> step)
    {
        work.TrainAdopted ??= CreateAdoptedStep(fit, step);
        work.ReplaceLostWorkers();
        double loss = 0;
        double weight = 0;
        int samples = 0;
        while (work.HasChunkOfStep)
        {
            SharedSamples<TBatch> chunk = reader!.Current;
            work.BeginChunk();
            lastOutcome = Run(fit, step, chunk);
            work.FinishChunk();
            loss += (double)lastOutcome.Loss * lastOutcome.Weight * chunk.Count;
            weight += (double)lastOutcome.Weight * chunk.Count;
            samples += chunk.Count;

            StepPhase before = fit.Clock.Enter(StepPhase.Data);
            reader.MoveNext();
            fit.Clock.Enter(before);
        }

        if (weight > 0) lastOutcome = new StepOutcome((float)(loss / weight), Stop: false, (float)(weight / samples));
        return (lastOutcome with { Stop = work.IsNegotiationStep }, samples);
    }

    private static StepOutcome Run(FitState fit, OptimizerStep<TBatch> step, SharedSamples<TBatch> chunk)
    {
        step.Batch.MoveTo(chunk);
        // Requests travel through the queue.
        step.Batch.Requests = ControlRequests.None;
        return step.Run(fit.Position);
    }

    private Action<int, SampleRange> CreateAdoptedStep(FitState fit, OptimizerStep<TBatch> step) => (epoch, range) =>
    {
        using SharedSamples<TBatch> chunk = locate(epoch, range);
        Run(fit, step, chunk);
    };
}
