using Skein.Training.Loop;
using Skein.Training.Strategies;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Follows the program's own <c>optimizer.step()</c>, for which TorchSharp has no hook. The program has stepped if the parameters' version
/// counters have changed since a backward pass, which holds for any optimizer. <see cref="Settle"/> looks at them whenever the loop has the
/// control again, and counts all updates since its last call as one training step.
/// </summary>
internal sealed class ProgramUpdates(LoopJob job, LoopNegotiator negotiator, LoopSteps steps)
{
    private readonly OptimizerGate gate = new(job.Models);

    // The version counters of all models' parameters after the latest backward pass; null once a step has used its gradients.
    private long[]? versions;
    private Tensor[] parameters = [];

    // What has happened since the last Settle.
    private bool hasRunPass;
    private bool hasSteppedBeforePass;
    private bool hasVoidPass;
    private string? absentRanks;
    private Exception? failure;

    /// <summary>Whether the program has ever run a backward pass of its own in the loop.</summary>
    public bool AreUsed { get; private set; }

    /// <summary>Whether the latest step was the program's own, and not one of <c>Step</c>.</summary>
    public bool TakesSteps { get; private set; }

    /// <summary>Whether the gradients are left over from a step, and only wait for the program's <c>zero_grad</c>.</summary>
    public bool AreGradientsStale { get; private set; }

    /// <summary>Whether the program has changed the weights after a backward pass, and that step has yet to be counted.</summary>
    public bool HasStepped => hasSteppedBeforePass || HaveVersionsChanged();

    /// <summary>The gradient norm of the latest pass, if the next step's record is due to have one; otherwise null.</summary>
    public double? GradientNorm { get; private set; }

    /// <summary>The loss that the program has logged for the next step; or null.</summary>
    public double? Loss { get; set; }

    /// <summary>Forgets the passes of the previous generation, whose state is rolled back.</summary>
    public void BeginGeneration()
    {
        OptimizerGateProbe.Probe.Require(nameof(DistributedLoop));
        parameters = [.. job.Models.All.SelectMany(static model => model.Parameters)];
        if (AreUsed) job.Gradients.Clear(except: []);
        Forget();
    }

    /// <summary>Called at the first gradient of a pass. Returns false if the pass must have no effect.</summary>
    public bool TryBeginPass()
    {
        AreUsed = true;
        AreGradientsStale = false;
        hasSteppedBeforePass = HasStepped;
        if (failure is not null || hasVoidPass) return false;
        if (absentRanks is not null && hasSteppedBeforePass) throw DescribeSkippedPass();
        absentRanks = null;
        gate.Open();
        return steps.TryBeginProgramPass();
    }

    /// <summary>Called at the end of a pass, before the program's <c>backward()</c> returns.</summary>
    /// <param name="outcome">The state of the gradients.</param>
    /// <param name="error">The error that has made the pass void; or null.</param>
    /// <param name="reached">The parameters that have got a gradient on this rank.</param>
    public void EndPass(PassOutcome outcome, Exception? error, IReadOnlySet<Parameter> reached)
    {
        hasRunPass = true;
        versions = ParameterData.ListWrites(parameters);
        switch (outcome)
        {
            case PassOutcome.Complete:
                MeasureGradients(reached);
                break;
            case PassOutcome.Partial:
                absentRanks = negotiator.FormatAbsentRanks();
                gate.Close(onStep: () => Fail(DescribeSkippedPass()));
                break;
            default:
                ZeroGradients(reached);
                Reject(error);
                break;
        }
    }

    /// <summary>Keeps the rest of the iteration from changing the weights. A fatal error ends the job at the first chance.</summary>
    public void Reject(Exception? error)
    {
        hasVoidPass = true;
        bool canRegroup = job.IsElastic && job.Position.Current.Depth > 0;
        if (error is PeerLostException lost && canRegroup) job.HandleFailure(lost);
        else failure ??= error;
        gate.Close(onStep: FailIfRejected);
    }

    /// <summary>
    /// Throws the error of a backward pass, or counts the step that the program has taken. Called wherever an iteration or batch may have
    /// ended. Collective if the program has stepped.
    /// </summary>
    public void Settle()
    {
        if (job.HasEnded) return;
        if (job.Backward.IsRunning) Fail(new InvalidOperationException("a backward pass has failed, so the ranks cannot continue"));
        if (versions is null && !hasVoidPass) return;
        FailIfRejected();
        gate.Open();
        bool hasStepped = HasStepped;
        if (hasStepped) job.Generation.WeightsMatchResumePoint = false;
        if (hasVoidPass || job.IsRecovering)
        {
            job.Gradients.Clear(except: []);
            Forget();
            return;
        }

        if (hasStepped && absentRanks is not null) Fail(DescribeSkippedPass());
        if (hasRunPass) job.Site?.RecordStep(hasLoss: true, weight: null);
        if (!hasStepped)
        {
            if (hasRunPass) steps.RecordAccumulation();
            hasRunPass = false;
            return;
        }

        job.Probe?.EndProgramStep();
        Forget();
        AreGradientsStale = true;
        TakesSteps = true;
        job.Position.Current.HasProgramStepped = true;
        steps.CountProgramStep();
        Loss = null;
    }

    /// <summary>Called before <c>Step</c> or <c>Backward</c>, which take over the gradients of the program's passes.</summary>
    public void HandOver()
    {
        if (!AreUsed) return;
        Settle();
        if (AreGradientsStale) job.Gradients.Clear(except: []);
        AreGradientsStale = false;
        TakesSteps = false;
        Forget();
    }

    /// <summary>Called after a boundary, at which the loop itself may have changed the weights while gradients accumulate.</summary>
    public void AcceptWeights()
    {
        if (versions is not null) versions = ParameterData.ListWrites(parameters);
    }

    /// <summary>Called when a loop ends. Gradients that no step has followed, as for adversarial examples, need not be saved.</summary>
    public void ExitLoop(LoopLevel level)
    {
        if (versions is not null && level is { HasTrained: true, HasProgramStepped: false, InnerLoopCount: 0 }) AreGradientsStale = true;
        level.Parent!.HasProgramStepped |= level.HasProgramStepped;
        // Outside all loops, the program changes the weights for other reasons, as when it loads its best model.
        if (level.Depth == 1) Forget();
    }

    private bool HaveVersionsChanged()
    {
        // A program may dispose its model before the loop.
        if (versions is null || Array.Exists(parameters, static parameter => parameter.IsInvalid)) return false;
        return !versions.AsSpan().SequenceEqual(ParameterData.ListWrites(parameters));
    }

    private void MeasureGradients(IReadOnlySet<Parameter> reached)
    {
        FitState state = job.Generation.State!;
        state.Clock.Enter(StepPhase.Optimizer);
        bool isNormDue = TrainingStep.IsNormDue(state.Position, job.Generation.Strategy);
        GradientNorm = isNormDue ? Math.Sqrt(Optimizers.Gradients.SquaredNorm([.. reached])) : null;
        job.Probe?.EndProgramPass(reached);
    }

    // A failed reduction may have taken the gradients, which the program's next lines expect. Zeros also limit what an optimizer that the
    // loop does not know can do.
    private static void ZeroGradients(IReadOnlySet<Parameter> reached)
    {
        using DisposeScope scope = NewDisposeScope();
        using IDisposable noGradient = no_grad();
        foreach (Parameter parameter in reached) parameter.grad = zeros_like(parameter);
    }

    private void Forget()
    {
        gate.Open();
        job.Probe?.DiscardProgramPasses();
        versions = null;
        hasRunPass = false;
        hasSteppedBeforePass = false;
        hasVoidPass = false;
        absentRanks = null;
    }

    private void FailIfRejected()
    {
        if (failure is { } error) Fail(error);
    }

    // The job may still save its state, for which it enumerates the optimizers' parameters.
    private void Fail(Exception error)
    {
        gate.Open();
        failure = null;
        job.Fail(error);
    }

    private InvalidOperationException DescribeSkippedPass() => LoopNegotiator.DescribeMismatch(
        $"{absentRanks} did not call backward() in step {job.Generation.Steps + 1}, so the optimizer would apply only some ranks' "
        + "gradients: skip a batch on all ranks or on none, and decide by a value from loop.Mean or loop.Sum, as in "
        + "if (double.IsNaN(loop.Mean(loss.ToDouble()))) continue; If the program calls backward() for each sample, add up the samples' "
        + "losses instead, and call loop.Sum(total).backward() and optimizer.step() once for each batch. If it collects "
        + "single samples into batches, do that first, as in loop.Batches(samples.Chunk(64))");
}
