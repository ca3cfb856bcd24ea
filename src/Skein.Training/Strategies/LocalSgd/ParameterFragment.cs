using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Some of the model's parameters, with the values they had when the ranks last met (the anchor, equal on all ranks) and
/// the state of the outer optimizer.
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

    /// <summary>Takes the parameters' present values, equal on all ranks, as the anchor. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="named">The fragment's parameters.</param>
    /// <param name="optimizedOf">What an optimizer updates in the place of each.</param>
    /// <param name="compression">How the difference is compressed; null: not.</param>
    /// <param name="index">The fragment's number.</param>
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
        difference = new StagedBuffer<float>(group, length, 1, ScalarType.Float32, device);
        anchor = empty(length, ScalarType.Float32, device).DetachFromDisposeScope();
        momentum = zeros(length, ScalarType.Float32, device).DetachFromDisposeScope();
        long offset = 0;
        var places = new List<ParameterSlot>();
        foreach ((string name, Parameter parameter) in named)
        {
            places.Add(ParameterSlot.Of(name, offset, parameter.shape));
            views.Add((View(difference.Tensor, parameter, offset), View(anchor, parameter, offset)));
            offset += parameter.numel();
        }

        CopyParametersToAnchor();
        if (compression is not null)
        {
            Compressed = new CompressedAverage(group, compression.Rules.Common, compression, places, length, index);
        }
    }

    /// <summary>The difference's compression; null without.</summary>
    public CompressedAverage? Compressed { get; }

    /// <summary>Each parameter with its parts of the anchor and of the difference.</summary>
    public IEnumerable<ParameterViews> Views =>
        views.Select((view, i) => new ParameterViews(names[i], optimizedOf(parameters[i]), view.Anchor, view.Difference));

    /// <summary>The parameters' values at the last synchronization.</summary>
    public IEnumerable<(string Name, Tensor Value)> Anchors => Views.Select(static view => (view.Name, view.Anchor));

    /// <summary>True if this rank's optimizer has made a step since the last meeting.</summary>
    public bool HasStepped { get; set; }

    /// <summary>The number of those steps, without any from before a restore.</summary>
    public long UnsynchronizedSteps { get; set; }

    /// <summary>
    /// The anchor and the outer optimizer's state, the same on all ranks, and what compression has kept, by the parameters' names.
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

    /// <summary>Makes the parameters' present values, equal on all ranks, the anchor.</summary>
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
    /// <returns>Whether any rank wants to.</returns>
    public bool Synchronize(double learningRate, double outerMomentum, double weight, bool stop)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        for (int i = 0; i < views.Count; i++) views[i].Difference.copy_(views[i].Anchor).sub_(optimizedOf(parameters[i]));
        if (weight != 1) difference.Tensor.mul_(weight);
        difference.ToHost();
        difference.Span[^1] = stop ? 1 : 0;
        if (Compressed is null)
        {
            group.AllReduce(difference.Span, ReduceOperation.Average);
        }
        else
        {
            // A rank that has diverged contributes nothing, and gets the others' parameters.
            Compressed.Average(difference.Span[..^1]);
            Compressed.FinishStep(apply: true);
            group.AllReduce(difference.Span[^1..], ReduceOperation.Average);
        }

        difference.ToDevice();
        ApplyOuterStep(learningRate, outerMomentum);
        return difference.Span[^1] > 0;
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

/// <summary>One parameter of a <see cref="ParameterFragment"/>. All tensors have its shape.</summary>
/// <param name="Name">Its name in the model.</param>
/// <param name="Optimized">The parameter, or its FP32 master weights.</param>
/// <param name="Anchor">Its value at the last synchronization.</param>
/// <param name="Difference">The anchor minus the local value.</param>
internal sealed record ParameterViews(string Name, Tensor Optimized, Tensor Anchor, Tensor Difference);
