using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LocalUpdates;

/// <summary>
/// A group of parameters that local SGD synchronizes together. Its anchor is their value at the last synchronization, and is the same on
/// all ranks. The difference, which is the anchor minus the local value, is DiLoCo's outer gradient. The anchor, the difference and the
/// outer momentum are flat float32 vectors.
/// </summary>
internal sealed class ParameterFragment : IDisposable
{
    private readonly ProcessGroup group;
    private readonly Parameter[] parameters;
    private readonly Func<Parameter, Parameter> optimizedOf;
    private readonly string[] names;
    private readonly StagedBuffer<float> difference;
    private readonly Tensor anchor;
    private readonly Tensor momentum;
    private readonly List<(Tensor Difference, Tensor Anchor)> views = [];

    /// <summary>Creates a fragment whose anchor is the parameters' current values, which must be equal on all ranks. Collective.</summary>
    /// <param name="group">The ranks that synchronize.</param>
    /// <param name="named">The fragment's parameters.</param>
    /// <param name="optimizedOf">Returns a parameter's FP32 master weights, or else the parameter itself.</param>
    /// <param name="compression">The compression of the difference; null for none.</param>
    /// <param name="index">The fragment's index in the model.</param>
    public ParameterFragment(
        ProcessGroup group, IReadOnlyList<NamedParameter> named, Func<Parameter, Parameter> optimizedOf,
        CompressionOptions? compression, int index)
    {
        this.group = group;
        this.optimizedOf = optimizedOf;
        parameters = [.. named.Select(static entry => entry.Parameter)];
        names = [.. named.Select(static entry => entry.Name)];
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        int length = checked((int)parameters.Sum(static parameter => parameter.numel()));
        Device device = parameters[0].device;
        // One extra element after the difference carries the request to stop.
        difference = new StagedBuffer<float>(group, length, 1, ScalarType.Float32, device);
        anchor = empty(length, ScalarType.Float32, device).DetachFromDisposeScope();
        momentum = zeros(length, ScalarType.Float32, device).DetachFromDisposeScope();
        long offset = 0;
        var slots = new List<ParameterSlot>();
        foreach ((string name, Parameter parameter) in named)
        {
            slots.Add(ParameterSlot.Of(name, offset, parameter.shape));
            views.Add((View(difference.Tensor, parameter, offset), View(anchor, parameter, offset)));
            offset += parameter.numel();
        }

        CopyParametersToAnchor();
        if (compression is not null)
        {
            Compressed = new CompressedAverage(group, compression.Rules.Common, compression, slots, length, index);
        }
    }

    /// <summary>The compressed all-reduce of the difference; null without compression.</summary>
    public CompressedAverage? Compressed { get; }

    /// <summary>Each parameter with its parts of the anchor and of the difference.</summary>
    public IEnumerable<ParameterViews> Views =>
        views.Select((view, i) => new ParameterViews(names[i], optimizedOf(parameters[i]), view.Anchor, view.Difference));

    /// <summary>The parameters' values at the last synchronization.</summary>
    public IEnumerable<(string Name, Tensor Value)> Anchors => Views.Select(static view => (view.Name, view.Anchor));

    /// <summary>Whether this rank has taken a local step since the fragment's last synchronization.</summary>
    public bool HasStepped { get; set; }

    /// <summary>The number of local steps since the last synchronization, not counting any before a restore.</summary>
    public long UnsynchronizedSteps { get; set; }

    /// <summary>
    /// Returns the checkpoint state by parameter name: the anchor and outer momentum, which are the same on all ranks, and the compression
    /// residuals.
    /// </summary>
    public IEnumerable<StateTensor> State()
    {
        long offset = 0;
        foreach ((string name, Parameter parameter) in names.Zip(parameters))
        {
            yield return StateTensor.Whole("local-sgd.anchor", View(anchor, parameter, offset), name) with { FollowsParameter = true };
            yield return StateTensor.Whole("local-sgd.momentum", View(momentum, parameter, offset), name) with { FollowsParameter = true };
            yield return StateTensor.OfNumber(
                "local-sgd.has-stepped", name, HasStepped ? 1 : 0, Placement.Whole(), restored => HasStepped = restored > 0);
            offset += parameter.numel();
        }

        foreach (StateTensor part in Compressed?.State() ?? []) yield return part;
    }

    /// <summary>Makes the parameters' current values the anchor. They must be equal on all ranks.</summary>
    public void CopyParametersToAnchor()
    {
        using var noGradient = no_grad();
        for (int i = 0; i < views.Count; i++) views[i].Anchor.copy_(optimizedOf(parameters[i]));
    }

    /// <summary>Averages the ranks' differences from the anchor, and applies <see cref="ApplyOuterStep"/>. Collective.</summary>
    /// <param name="learningRate">The outer learning rate.</param>
    /// <param name="outerMomentum">The outer momentum.</param>
    /// <param name="weight">This rank's weight in the average; the ranks' weights have a mean of 1.</param>
    /// <param name="stop">Whether this rank wants to stop.</param>
    /// <returns>Whether any rank wants to stop.</returns>
    public bool Synchronize(double learningRate, double outerMomentum, double weight, bool stop)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        for (int i = 0; i < views.Count; i++) views[i].Difference.copy_(views[i].Anchor).sub_(optimizedOf(parameters[i]));
        if (weight != 1) difference.Tensor.mul_(weight);
        difference.ToHost();
        Index stopFlag = ^1;
        difference.Span[stopFlag] = stop ? 1 : 0;
        if (Compressed is null)
        {
            group.AllReduce(difference.Span, ReduceOperation.Average);
        }
        else
        {
            // A rank that has diverged contributes nothing, and gets the others' parameters. The stop flag is not compressed.
            Compressed.Average(difference.Span[..stopFlag]);
            Compressed.FinishStep(apply: true);
            group.AllReduce(difference.Span[stopFlag..], ReduceOperation.Average);
        }

        difference.ToDevice();
        ApplyOuterStep(learningRate, outerMomentum);
        return difference.Span[stopFlag] > 0;
    }

    /// <summary>
    /// Takes a Nesterov step on the anchor, with the mean difference as the gradient, and resets the parameters to the anchor (Douillard et
    /// al. 2023, algorithm 1, lines 12 to 14). Gradients must be disabled.
    /// </summary>
    public void ApplyOuterStep(double learningRate, double outerMomentum)
    {
        if (outerMomentum > 0)
        {
            momentum.mul_(outerMomentum).add_(difference.Tensor);
            difference.Tensor.add_(momentum, outerMomentum);
        }

        anchor.add_(difference.Tensor, -learningRate);
        for (int i = 0; i < views.Count; i++) optimizedOf(parameters[i]).copy_(views[i].Anchor);
        HasStepped = false;
        UnsynchronizedSteps = 0;
    }

    public void Dispose()
    {
        foreach ((Tensor differenceView, Tensor anchorView) in views)
        {
            differenceView.Dispose();
            anchorView.Dispose();
        }

        difference.Dispose();
        anchor.Dispose();
        momentum.Dispose();
    }

    private static Tensor View(Tensor flat, Parameter parameter, long offset)
    {
        using Tensor slice = flat.narrow(0, offset, parameter.numel());
        return slice.view(parameter.shape).DetachFromDisposeScope();
    }
}

/// <summary>The views of one parameter in a <see cref="ParameterFragment"/>. All tensors have the parameter's shape.</summary>
/// <param name="Name">The parameter's name in the model.</param>
/// <param name="Optimized">The parameter, or its FP32 master weights.</param>
/// <param name="Anchor">The parameter's value at the last synchronization.</param>
/// <param name="Difference">The anchor minus the local value.</param>
internal sealed record ParameterViews(string Name, Tensor Optimized, Tensor Anchor, Tensor Difference);
