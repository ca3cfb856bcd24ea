using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Undoes what a program decides from estimates after another rank's <c>break</c>. This rank learns of the <c>break</c> only at its next
/// collective, and runs on to the end of an iteration that one process would not have run. In it, the program may step its schedulers or
/// change a registered value, such as a best loss.
/// </summary>
internal sealed class DiscardedDecisions(LoopJob job, LoopNegotiator negotiator)
{
    private (StateTensor Part, Tensor Copy)[] values = [];
    private double[][]? schedules;
    private LoopGeneration? generation;

    /// <summary>Called before the program gets a loss or a metric. Copies the state if that is its first estimate after a break.</summary>
    public void CaptureIfBreaking()
    {
        if (negotiator.PendingBreak is null || job.IsRecovering || (schedules is not null && generation == job.Generation)) return;
        Release();
        using DisposeScope scope = NewDisposeScope();
        generation = job.Generation;
        schedules = [.. job.Models.Optimizers.Select(static optimizer => optimizer.Schedule.Read())];
        values = [.. job.Extra.State(job.Generation.Strategy, saved: null).Select(static part => (part, part.Value.clone()))];
        scope.Detach(scope.DisposablesView);
    }

    /// <summary>Called when this rank has left the loop too. Restores the copied state, unless a recovery has replaced it.</summary>
    public void Undo()
    {
        if (schedules is not null && generation == job.Generation)
        {
            using IDisposable noGradient = no_grad();
            foreach ((LoopOptimizer optimizer, double[] saved) in job.Models.Optimizers.Zip(schedules)) optimizer.Schedule.Write(saved);
            foreach ((StateTensor part, Tensor copy) in values)
            {
                part.Value.copy_(copy);
                part.Restored?.Invoke();
            }
        }

        Release();
    }

    private void Release()
    {
        foreach ((StateTensor part, Tensor copy) in values)
        {
            part.Value.Dispose();
            copy.Dispose();
        }

        values = [];
        schedules = null;
    }
}
