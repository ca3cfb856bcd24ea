using Skein.Training.Loop;
using Skein.Training.Optimizers;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Checks a program's backward passes and steps. Most checks refuse code that is correct in a single process, but goes wrong on several
/// ranks or after a resume.
/// </summary>
internal sealed class LoopStepChecks(LoopJob job, LoopNegotiator negotiator)
{
    // Detecting the program's clipping takes a pass over the gradients, so it is done only in these first steps and at powers of two.
    private const int CheckedSteps = 8;

    private const string SecondLoopRemedy =
        "For a second model, create no second loop: call loop.Add(model, optimizer), loop.Step(loss, optimizer: optimizer) and "
        + "loop.Save(path, model)";

    // The squared norm of the gradients after the last Backward; null if this step is not checked.
    private double? accumulatedNorm;

    public static void CheckArguments(Tensor? loss, double? weight)
    {
        if (loss is not null && loss.numel() != 1)
        {
            throw new ArgumentException($"the loss has the shape [{string.Join(", ", loss.shape)}]: pass its mean()", nameof(loss));
        }

        if (weight is { } given && !(double.IsFinite(given) && given >= 0))
        {
            throw new ArgumentOutOfRangeException(nameof(weight), weight, "the weight must be finite and at least 0");
        }
    }

    /// <summary>Called if only some ranks make the current call. Ends the job if its backward pass needs all of them.</summary>
    public void FailIfBackwardIsCollective()
    {
        bool isSharded = job.Generation.Strategy.Layout.ForwardIsCollective;
        if (!isSharded && !job.Gathers.IsBackwardCollective) return;
        string cause = isSharded ? "under ZeRO stage 3" : "after a Sum, Mean or Gather with a gradient";
        job.Fail(new InvalidOperationException(
            $"{negotiator.FormatAbsentRanks()} skipped step {job.Generation.Steps + 1}, but {cause} every rank must run the backward "
            + $"pass: call Step with weight: 0 instead{(isSharded ? ", or use --zero 2" : "")}"));
    }

    /// <summary>Warns if one epoch has drawn more batches than the checkpoint interval, in a plain <c>for</c> loop.</summary>
    public void WarnIfCheckpointsAreDelayed()
    {
        // Draws counts the epoch's calls of DistributedLoop.Batch.
        if (job.Position.Current is { Kind: LoopKind.Epochs } epoch && epoch.Draws > job.Checkpoints?.EverySteps)
        {
            job.Warn("checkpoints are saved only between epochs, because the steps are in a loop of the program's own: count them with "
                + "loop.Steps(n)");
        }
    }

    /// <summary>Refuses an optimizer whose learning-rate schedule or parameter groups a resume would not restore.</summary>
    public void CheckResumable(LoopOptimizer optimizer)
    {
        if (optimizer.HasNewGroup && job.Generation.IsRestorable)
        {
            Refuse("a parameter group was added during training, and a resume would lack it: add it before the first loop, frozen");
        }
    }

    /// <summary>Refuses a step that a restored job would repeat, or that trains on a whole batch of a loader.</summary>
    /// <param name="hasLoss">Whether this rank computes a gradient.</param>
    public void CheckPosition(bool hasLoss)
    {
        if (job.Position.Current.Depth == 0 && job.Generation.IsRestorable)
        {
            Refuse("a step outside Epochs, Steps and Batches is neither saved nor recovered: count the steps with loop.Steps(count). "
                + SecondLoopRemedy);
        }

        if (job.Group.WorldSize > 1 && hasLoss && job.Position.BatchSizes is null)
        {
            if (job.Review.Findings.UnsplitLoader is { } refusal) Refuse(refusal);
            job.Warn("a step has no batch from Batches or Batch, so each rank trains on a whole batch, and more ranks save no time: use "
                + "loop.Batches(loader), or loop.Batch(() => ...) around the code that draws the batch"
                + (job.Position.Current.Depth == 0 ? $". {SecondLoopRemedy}" : ""));
        }
    }

    /// <summary>Refuses a program that has changed the gradients since its last <c>Backward</c>.</summary>
    public void CheckAccumulatedGradients()
    {
        if (accumulatedNorm is not { } norm || norm.Equals(ComputeSquaredGradientNorm())) return;
        Refuse("the program changes the gradients between loop.Backward and loop.Step, where each rank has only its own: call "
            + "loss.backward() and optimizer.step() instead of those two, or pass the limit of clip_grad_norm_ to Step as maxNorm");
    }

    /// <summary>Records the gradient norm after a <c>Backward</c>, so that the next <c>Step</c> can detect changed gradients.</summary>
    public void RecordAccumulatedGradients()
    {
        bool isChecked = job.Group.WorldSize > 1 && (job.Generation.Steps < CheckedSteps || long.IsPow2(job.Generation.Steps));
        accumulatedNorm = isChecked ? ComputeSquaredGradientNorm() : null;
    }

    public void ForgetAccumulatedGradients() => accumulatedNorm = null;

    // Inside the program's backward pass, the job can end only later.
    private void Refuse(string message)
    {
        NotSupportedException refusal = StopExit.Refuse(message);
        if (!job.Backward.IsRunning) job.Fail(refusal);
        throw refusal;
    }

    private double ComputeSquaredGradientNorm()
    {
        using DisposeScope scope = NewDisposeScope();
        var gradients = job.Models.All.SelectMany(static model => model.Parameters, static (_, parameter) => parameter.grad);
        return Gradients.SquaredNorm(gradients.Where(static grad => grad is { is_sparse: false }).Select(static grad => (grad, 1.0)));
    }
}
