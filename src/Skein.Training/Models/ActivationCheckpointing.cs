using System.Runtime.InteropServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Saves memory by keeping only the inputs of a model's layers and recomputing each layer in the backward pass (Chen et al. 2016, "Training
/// deep nets with sublinear memory cost"). Gradients are bitwise unchanged, including with random operations.
/// </summary>
/// <remarks>The layers must not change their input in place, nor depend on state that changes between forward and backward.</remarks>
public static class ActivationCheckpointing
{
    /// <summary>
    /// Enables activation checkpointing for every layer of <paramref name="model"/>, keeping parameter names. Call it before attaching a
    /// strategy.
    /// </summary>
    /// <exception cref="ArgumentException">The model is neither a <see cref="Sequential"/> nor an <see cref="ILayeredModel"/>.</exception>
    public static void Apply(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        var pass = new RecomputingPass();
        IReadOnlyList<(string Name, nn.Module<Tensor, Tensor> Layer)> layers = ModuleTree.LayersOf(model);
        foreach ((string name, nn.Module<Tensor, Tensor> layer) in layers.Where(static entry => entry.Layer is not RecomputedLayer))
        {
            ModuleTree.Replace(model, name, new RecomputedLayer(name, layer, pass) { IsLast = name == layers[^1].Name });
        }
    }
}

/// <summary>The state that those layers of a model share which are computed again in its backward passes.</summary>
internal sealed class RecomputingPass
{
    private Tensor? last;

    public BackwardFailure Failure { get; } = new();

    public GraphAnchor Anchor { get; } = new();

    /// <summary>
    /// Keeps a gradient for LibTorch to take, which it has once the next one comes; left to dispose scopes, all would live until the pass
    /// is over.
    /// </summary>
    public void HandOver(Tensor? gradient)
    {
        last?.Dispose();
        last = gradient;
    }
}

/// <summary>Stands in for a layer, under whose name the layer's own parameters and modules appear.</summary>
internal sealed class RecomputedLayer(string layerName, nn.Module<Tensor, Tensor> layer, RecomputingPass pass)
    : nn.Module<Tensor, Tensor>(nameof(RecomputedLayer)), IRunsInBackward
{
    /// <summary>The layer's name in the model.</summary>
    public string LayerName => layerName;

    public nn.Module<Tensor, Tensor> Layer => layer;

    /// <summary>True for the model's last layer. If that computes the loss in chunks, it keeps no logits anyway.</summary>
    public bool IsLast { get; init; }

    public BackwardFailure Failure => pass.Failure;

    public RecomputingPass Pass => pass;

    public override bool training => layer.training;

    /// <summary>True if any of the layer's modules is in training mode, and draws random numbers or keeps statistics.</summary>
    public bool Trains => layer.modules().Prepend(layer).Any(static module => module.training);

    /// <summary>The buffers that a pass may update.</summary>
    public IEnumerable<Tensor> Statistics => Trains ? layer.buffers() : [];

    public override Tensor forward(Tensor input)
    {
        pass.Failure.ThrowIfAny();
        if (!is_grad_enabled() || (IsLast && ChunkedCrossEntropy.IsOffered)) return layer.call(input);
        return input.requires_grad || layer.parameters().Any(static parameter => parameter.requires_grad)
            ? Recomputation.apply(input, pass.Anchor.Input, this)
            : layer.call(input);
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

    private sealed class Recomputation : autograd.SingleTensorFunction<Recomputation>
    {
        private const string Layer = "layer", NeedsGradient = "needs gradient", Generator = "generator", Precision = "precision";

        public override string Name => nameof(Recomputation);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var input = (Tensor)vars[0];
            var wrapper = (RecomputedLayer)vars[2];
            // The generator's state as bytes: a tensor would live until somebody collects it.
            if (wrapper.Trains)
            {
                ctx.save_data(Generator, GeneratorState());
                DeviceGenerator.Reseed(input);
            }

            ctx.save_for_backward([input]);
            ctx.save_data(Layer, wrapper);
            if (Autocast.Current is { } cast) ctx.save_data(Precision, cast);
            ctx.save_data(NeedsGradient, input.requires_grad);
            Tensor output = wrapper.Layer.call(input);
            return ReferenceEquals(output, input) ? output.alias() : output;
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            var wrapper = (RecomputedLayer)ctx.get_data(Layer);
            Tensor? inputGradient = null, saved = null;
            wrapper.Pass.Failure.Run(() =>
            {
                using var scope = NewDisposeScope();
                using var graph = enable_grad();
                saved = ctx.get_saved_variables()[0].MoveToOuterDisposeScope();
                Tensor input = saved.detach();
                if ((bool)ctx.get_data(NeedsGradient)) input.requires_grad_(true);
                // The first pass has updated running statistics already.
                (Tensor Buffer, Tensor Value)[] buffers = [.. wrapper.Statistics.Select(static buffer => (buffer, buffer.clone()))];
                Tensor output;
                try
                {
                    using Autocast? cast = ctx.get_data(Precision) is Autocast first ? new(first.Type, first.Device) : null;
                    output = Again(wrapper, input, (byte[]?)ctx.get_data(Generator));
                }
                catch (ExternalException error) when (error.Message.Contains("in-place", StringComparison.Ordinal))
                {
                    throw new InvalidOperationException(
                        $"the layer '{wrapper.LayerName}' modifies its input in place, but activation checkpointing needs that input to "
                        + "recompute it: create the layer with inplace: false, or disable activation checkpointing", error);
                }

                if (output.requires_grad) output.backward([grad_output]);
                // After the backward pass, which needs them as it has left them.
                using (no_grad())
                {
                    foreach ((Tensor buffer, Tensor value) in buffers) RepeatedElements.Overwrite(buffer, value);
                }

                inputGradient = input.grad?.DetachFromDisposeScope();
            });
            wrapper.Pass.HandOver(inputGradient);
            if (saved is not null) grad_output.Dispose();
            // Where nobody asks for the gradient, or it is missing after an error, anything of its shape will do.
            return [inputGradient ?? saved ?? grad_output, wrapper.Pass.Anchor.Gradient, null!];
        }

        private static Tensor Again(RecomputedLayer wrapper, Tensor input, byte[]? generator)
        {
            if (generator is null) return wrapper.Layer.call(input);
            byte[] now = GeneratorState();
            Restore(generator);
            DeviceGenerator.Reseed(input);
            try
            {
                return wrapper.Layer.call(input);
            }
            finally
            {
                Restore(now);
                DeviceGenerator.Reseed(input);
            }
        }

        private static byte[] GeneratorState()
        {
            using Tensor state = get_rng_state();
            return state.bytes.ToArray();
        }

        private static void Restore(byte[] state)
        {
            using Tensor tensor = torch.tensor(state, uint8);
            set_rng_state(tensor);
        }
    }
}
