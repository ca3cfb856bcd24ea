using Skein.Training.LibTorch;
using Skein.Training.Models;
using TorchSharp.Modules;

namespace Skein.Export.Pruning;

/// <summary>Changes the shapes of a module's parameters in place, and can undo it. Lives in the caller's dispose scope.</summary>
internal sealed class ModuleSurgery
{
    private readonly Dictionary<string, Tensor> originals;
    private readonly (nn.Module Layer, bool IsDepthwise)[] layers;

    public ModuleSurgery(nn.Module module)
    {
        State = module.named_parameters().Select(static one => (one.name, (Tensor)one.parameter)).Concat(module.named_buffers())
            .Where(static one => one.Item2 is { IsInvalid: false }).DistinctBy(static one => one.name).ToDictionary();
        originals = State.ToDictionary(static one => one.Key, static one => one.Value.detach().clone());
        layers = [.. ModuleTree.All(module).Select(ModuleTree.Unwrap).Select(static layer => (layer, IsDepthwise(layer)))];

        static bool IsDepthwise(nn.Module layer) => layer is Convolution { groups: > 1 } one && one.groups == one.in_channels;
    }

    /// <summary>The module's parameters and buffers by name.</summary>
    public IReadOnlyDictionary<string, Tensor> State { get; }

    /// <summary>Zeroes the weights that read the removed channels, which gives the results that <see cref="Cut"/> must give.</summary>
    public void Silence(IEnumerable<AxisCut> cuts)
    {
        foreach (AxisCut cut in cuts.Where(static cut => cut.Reads))
        {
            using var scope = NewDisposeScope();
            Tensor weight = State[cut.Tensor].detach();
            weight.index_fill_(cut.Axis, tensor(Graphs.GraphBuilder.Axes(0, weight.shape[cut.Axis]).Except(cut.Kept).ToArray()), 0);
        }
    }

    public void Cut(IEnumerable<AxisCut> cuts)
    {
        using var scope = NewDisposeScope();
        foreach (AxisCut cut in cuts) Set(State[cut.Tensor], State[cut.Tensor].detach().index_select(cut.Axis, tensor(cut.Kept)));
        UpdateSizes();
    }

    /// <summary>Gives the module the shapes and values that it had at first.</summary>
    public void Undo()
    {
        using var scope = NewDisposeScope();
        foreach ((string name, Tensor original) in originals) Set(State[name], original.clone());
        UpdateSizes();
    }

    private static void Set(Tensor target, Tensor values)
    {
        using var noGradients = no_grad();
        bool isTrained = target.requires_grad;
        if (isTrained) target.grad = null;
        // Turning the flag off drops the gradient accumulator, which remembers the old shape.
        target.requires_grad = false;
        target.set_(values);
        target.requires_grad = isTrained;
    }

    // TorchSharp checks inputs against these sizes, and offers no setters for all of them.
    private static void SetSize(nn.Module layer, string property, long size) =>
        TorchSharpInternals.FindBackingField(layer.GetType(), property).SetValue(layer, size);

    private void UpdateSizes()
    {
        foreach ((nn.Module layer, bool isDepthwise) in layers)
        {
            switch (layer)
            {
                case Convolution { transposed: false, weight.shape: var shape } convolution:
                    if (isDepthwise) convolution.groups = convolution.groups * shape[0] / convolution.out_channels;
                    SetSize(layer, nameof(Convolution.in_channels), shape[1] * convolution.groups);
                    SetSize(layer, nameof(Convolution.out_channels), shape[0]);
                    break;
                case Linear { weight.shape: var shape }:
                    SetSize(layer, nameof(Linear.in_features), shape[1]);
                    SetSize(layer, nameof(Linear.out_features), shape[0]);
                    break;
                case BatchNorm { running_mean: { } mean }:
                    SetSize(layer, nameof(BatchNorm.num_features), mean.shape[0]);
                    break;
                default:
                    break;
            }
        }
    }
}
