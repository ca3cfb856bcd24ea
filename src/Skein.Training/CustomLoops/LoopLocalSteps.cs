using System.Diagnostics;
using Skein.Training.Loop;
using Skein.Training.Strategies.GlobalBatch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// The state of a <see cref="DistributedLoop"/> under local SGD. The ranks then step without negotiating, and negotiate only when they
/// average their models, at the start and end of loops, and every few seconds at a <em>check</em>.
/// </summary>
/// <remarks>
/// The checks matter only in long rounds. They keep a fast rank from waiting until it times out, and let a request to stop or save reach
/// all ranks within its grace period. They do not average the models, so their timing matters only if one rank alone skips a step or
/// leaves a loop.
/// </remarks>
internal sealed class LoopLocalSteps(LoopJob job)
{
    private const double SecondsBetweenChecks = 3;
    private const double LatestWeight = 0.25;
    private const string WeightName = "loop";

    private readonly Dictionary<string, double> weights = [];
    private double? iterationSeconds;
    private long iterationStart = Stopwatch.GetTimestamp();

    /// <summary>Whether each of several ranks now updates its own copy of the models. <c>auto</c> may change this in any step.</summary>
    public bool AreActive => job.Generation.Strategy.UpdatesLocally;

    /// <summary>Whether the ranks' weights or buffers may differ, because of local steps since the last <see cref="Average"/>.</summary>
    public bool HaveDiverged { get; set; }

    /// <summary>The number of iterations that this rank can run between two checks, judging by its latest ones.</summary>
    public int IterationsPerCheck { get; private set; } = 1;

    /// <summary>Times an iteration.</summary>
    public void EndIteration(bool hasTrained)
    {
        if (!hasTrained) return;
        double seconds = Stopwatch.GetElapsedTime(iterationStart).TotalSeconds;
        // An epoch's last batch may be much smaller than the others.
        iterationSeconds = double.Lerp(iterationSeconds ?? seconds, seconds, LatestWeight);
        IterationsPerCheck = (int)Math.Clamp(SecondsBetweenChecks / iterationSeconds.Value, 1, int.MaxValue);
    }

    public void BeginIteration() => iterationStart = Stopwatch.GetTimestamp();

    /// <summary>Returns whether the next step of an optimizer, or of all of them, communicates with the other ranks.</summary>
    public bool DoesStepCommunicate(int optimizer) => optimizer == LoopModels.AllOptimizers
        ? job.Models.All.Any(static model => model.DoesStepCommunicate)
        : job.Models.Optimizers[optimizer].Owner.DoesStepCommunicate;

    /// <summary>Returns this rank's fraction of the global batch's weight, without asking the other ranks.</summary>
    /// <param name="weight">The weight of this rank's loss.</param>
    /// <param name="isGiven">Whether the program has passed that weight, so that the other ranks' weights are unknown.</param>
    public double EstimateFraction(double weight, bool isGiven)
    {
        BatchSizes sizes = job.Position.BatchSizes ?? new(Local: 1, Global: job.Group.WorldSize);
        if (!isGiven || sizes.Local == 0) return weight / sizes.Global;

        // Dividing by the rank's own weight would count a batch of few tokens as much as one of many, which is another objective.
        weights[WeightName] = weight;
        job.Generation.Strategy.GlobalBatch.EstimateTermWeights(weights, new SampleCounts(sizes.Local, sizes.Global));
        return weight > 0 ? weight / weights[WeightName] * sizes.Local / sizes.Global : 0;
    }

    /// <summary>Gives all ranks the same weights and buffers, if they have diverged. Collective.</summary>
    public void Average()
    {
        if (!HaveDiverged) return;
        job.Generation.WeightsMatchResumePoint = false;
        foreach (LoopModel model in job.Models.All) model.Strategy!.CompleteFit(updateBuffers: () => AverageStatistics(model.Module));
        foreach (nn.Module module in job.Extra.Modules) AverageIfDifferent(module);
        HaveDiverged = false;
    }

    /// <summary>Makes the next round start from the current weights, which the program may have loaded since the last average.</summary>
    public void AcceptWeights()
    {
        foreach (LoopModel model in job.Models.All) model.LocalSgd?.AcceptParameters();
    }

    /// <summary>Refuses the loops that local SGD cannot serve, and keeps <c>auto</c> from choosing it for them.</summary>
    public void CheckSupported()
    {
        bool isOutsideLoops = job.Position.Current.Depth == 0;
        foreach (LoopModel model in job.Models.All)
        {
            string? obstacle = isOutsideLoops ? "local SGD needs every Step to be inside loop.Epochs, loop.Steps or loop.Batches"
                : model.Optimizers.Count > 1 ? "local SGD needs one optimizer for each model"
                : null;
            // The models' strategies would choose their methods independently.
            model.Strategy!.ObstacleToLocalSteps ??= job.Models.All.Count > 1 ? "local steps need a single model" : obstacle;
            if (obstacle is null || !model.Strategy.UpdatesLocally) continue;
            job.Fail(StopExit.Refuse($"{obstacle}: change the program, or use --strategy ddp with --compression"));
        }
    }

    // One rank's running statistics describe its own weights. The ranks' mean fits the averaged weights better.
    private void AverageStatistics(nn.Module model)
    {
        using DisposeScope scope = NewDisposeScope();
        AllReduceMean(NormStatistics.List(model, static _ => false).Select(static entry => entry.Buffer));
    }

    // An EMA model has followed its rank's weights, and the mean of such averages is the average of the mean weights. A frozen teacher is
    // equal everywhere, and is not sent.
    private void AverageIfDifferent(nn.Module module)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor[] tensors = [.. module.state_dict().Values];
        if (!ValueCollectives.AllEqual<long>(job.Group, BatchParts.ComputeChecksum(tensors))) AllReduceMean(tensors);
    }

    /// <summary>Replaces each floating-point tensor by its mean over the ranks, with one all-reduce. Collective.</summary>
    private void AllReduceMean(IEnumerable<Tensor> tensors)
    {
        using IDisposable noGradient = no_grad();
        Tensor[] values = [.. tensors.Where(static value => value.is_floating_point())];
        if (values.Length == 0) return;
        Tensor flat = cat([.. values.Select(static value => HostStaging.ToHost(value.detach().to(float32)).reshape(-1))]);
        job.Group.AllReduce(flat, ReduceOperation.Average);
        Tensor[] means = flat.split([.. values.Select(static value => value.numel())]);
        foreach ((Tensor value, Tensor mean) in values.Zip(means)) HostStaging.Upload(mean.view(value.shape), value);
    }
}
