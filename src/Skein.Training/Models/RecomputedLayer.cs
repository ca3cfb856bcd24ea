using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Stands in for a layer, under whose name the layer's own parameters and modules appear.</summary>
internal sealed class RecomputedLayer(string layerName, nn.Module<Tensor, Tensor> layer, RecomputingPass pass)
    : nn.Module<Tensor, Tensor>(nameof(RecomputedLayer)), IRunsInBackward
{
    private readonly RecomputationCheck check = new(layerName);

    public nn.Module<Tensor, Tensor> Layer { get => layer; set => layer = value; }

    /// <summary>True for the model's last layer. If that computes the loss in chunks, it keeps no logits anyway.</summary>
    public bool IsLast { get; init; }

    public BackwardFailure Failure => pass.Failure;

    public override bool training => layer.training;

    public override Tensor forward(Tensor input)
    {
        pass.Failure.ThrowIfAny();
        if (!is_grad_enabled() || (IsLast && ChunkedCrossEntropy.IsOffered)) return layer.call(input);
        if (!input.requires_grad && !layer.parameters().Any(static parameter => parameter.requires_grad)) return layer.call(input);
        var call = new RecomputedCall(check, layer, pass, [input]);
        return call.Record([input], () => [RunFirst(input)], inputs => [layer.call(inputs[0])])[0];
    }

    public override IEnumerable<(string name, Parameter parameter)> named_parameters(bool recurse = true) =>
        layer.named_parameters(recurse);

    public override IEnumerable<(string name, Tensor buffer)> named_buffers(bool recurse = true, bool include_nonpersistent = true) =>
        layer.named_buffers(recurse, include_nonpersistent);

    public override IEnumerable<(string name, nn.Module module)> named_children() => layer.named_children();

    public override IEnumerable<(string name, nn.Module module)> named_modules() => layer.named_modules();

    public override void train(bool train = true)
    {
        base.train(train);
        layer.train(train);
    }

    public override nn.Module apply(Action<nn.Module> fn)
    {
        layer.apply(fn);
        return this;
    }

    // TorchSharp would register the layer as a child, and keep it after it has been replaced.
    protected override void RegisterComponents() { }

    protected override nn.Module _to(Device device, ScalarType dtype, bool non_blocking)
    {
        layer.to(device, dtype, non_blocking: non_blocking);
        return this;
    }

    protected override nn.Module _to(DeviceType deviceType, int deviceIndex, bool non_blocking)
    {
        layer.to(deviceType, deviceIndex, non_blocking: non_blocking);
        return this;
    }

    protected override nn.Module _to(ScalarType dtype, bool non_blocking)
    {
        layer.to(dtype, non_blocking: non_blocking);
        return this;
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            layer.Dispose();
            pass.Anchor.Dispose();
        }

        base.Dispose(disposing);
    }

    private Tensor RunFirst(Tensor input)
    {
        Tensor output = layer.call(input);
        return ReferenceEquals(output, input) ? output.alias() : output;
    }
}
