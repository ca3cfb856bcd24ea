using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// Replaces a linear layer under the zero-bubble schedule, and shares that layer's parameters. Its backward pass computes only the input's
/// gradient, which the previous stage waits for. <see cref="DeferredGradients"/> computes the gradients of the weight and bias later.
/// </summary>
internal sealed class DeferredLinear : nn.Module<Tensor, Tensor>, IQuantizableLinear
{
    private readonly Parameter weight;
    private readonly Parameter? bias;
    private readonly DeferredGradients gradients;

    public DeferredLinear(Linear linear, DeferredGradients gradients) : base(nameof(DeferredLinear))
    {
        this.gradients = gradients;
        weight = linear.weight;
        bias = linear.bias;
        register_parameter("weight", weight);
        if (bias is not null) register_parameter("bias", bias);
        train(linear.training);
    }

    /// <summary>Whether the weight is fake-quantized. Its gradient is then not deferred.</summary>
    public bool QuantizesWeight { get; set; }

    public override Tensor forward(Tensor input)
    {
        if (QuantizesWeight) return nn.functional.linear(input, FakeQuantization.Weight(weight), bias);
        if (!is_grad_enabled() || !weight.requires_grad) return nn.functional.linear(input, weight, bias);
        return Function.apply(Cast(input), gradients.Anchor.Input, this);
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing) gradients.Anchor.Dispose();
        base.Dispose(disposing);
    }

    /// <summary>Adds one micro-batch's contribution to the gradients of the weight and bias.</summary>
    public void Accumulate(Tensor input, Tensor outputGradient)
    {
        Tensor rows = input.reshape(-1, input.shape[^1]);                        // [rows, inputs]
        Tensor gradient = outputGradient.reshape(-1, outputGradient.shape[^1]);  // [rows, outputs]
        using (Tensor? accumulated = weight.grad)
        {
            if (accumulated is null) weight.grad = gradient.t().mm(rows).to(weight.dtype);
            else if (accumulated.dtype == rows.dtype) accumulated.addmm_(gradient.t(), rows);
            else accumulated.add_(gradient.t().mm(rows));
        }

        if (bias is not { requires_grad: true }) return;
        using (Tensor? accumulated = bias.grad)
        {
            if (accumulated is null) bias.grad = gradient.sum(dim: 0).to(bias.dtype);
            else accumulated.add_(gradient.sum(dim: 0));
        }
    }

    // The backward pass runs outside autocast, so it needs the input in the type that the forward pass computed in.
    private static Tensor Cast(Tensor input) => Autocast.Current is { } cast && input.dtype == float32 ? input.to(cast.Type) : input;

    /// <summary>The autograd function. Its arguments are the input, the graph anchor and the layer.</summary>
    private sealed class Function : autograd.SingleTensorFunction<Function>
    {
        public override string Name => nameof(DeferredLinear);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var input = (Tensor)vars[0];
            ctx.save_for_backward([input]);
            var layer = (DeferredLinear)vars[2];
            ctx.save_data("layer", layer);
            ctx.save_data("input requires grad", input.requires_grad);
            return nn.functional.linear(input, layer.weight, layer.bias);
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            var layer = (DeferredLinear)ctx.get_data("layer");
            Tensor? inputGradient = null, input = null;
            layer.gradients.Failure.Run(() =>
            {
                using var noGradient = no_grad();
                input = ctx.get_saved_variables()[0];
                if ((bool)ctx.get_data("input requires grad"))
                {
                    // Not matmul, whose binding ends the process on any error, such as a full GPU.
                    inputGradient = nn.functional.linear(grad_output, layer.weight.to(grad_output.dtype).t());
                }

                layer.gradients.Add(layer, input, grad_output);
            });
            // If the input needs no gradient, or an error has prevented it, any tensor of the input's shape serves as a placeholder.
            return [inputGradient ?? input ?? grad_output, layer.gradients.Anchor.Gradient, null!];
        }
    }
}

/// <summary>
/// Holds the inputs and output gradients of a stage's <see cref="DeferredLinear"/> layers, and later computes their weight gradients: the W
/// passes of the zero-bubble schedule (Qi et al. 2023, section 2). The gradients of other layers are not deferred. Not thread-safe.
/// </summary>
internal sealed class DeferredGradients
{
    private readonly Dictionary<(int Chunk, int MicroBatch),
        List<(DeferredLinear Layer, Tensor Input, Tensor OutputGradient)>> pending = [];
    private List<(DeferredLinear, Tensor, Tensor)>? collecting;

    /// <summary>Holds an error from inside a backward pass until the pass has ended.</summary>
    public BackwardFailure Failure { get; } = new();

    /// <summary>A dummy input that puts a layer into the autograd graph even if its real input needs no gradient.</summary>
    public GraphAnchor Anchor { get; } = new();

    /// <summary>Replaces each trainable linear layer by a <see cref="DeferredLinear"/>, where its parent module allows that.</summary>
    public void ReplaceLinearLayers(nn.Module root)
    {
        foreach ((string name, nn.Module module) in root.named_modules().ToArray())
        {
            if (module is Linear { weight.requires_grad: true } linear && !Lora.IsApplied(linear) && ModuleTree.CanReplace(root, name))
            {
                ModuleTree.Replace(root, name, new DeferredLinear(linear, this));
            }
        }
    }

    /// <summary>Assigns the work that layers defer to this micro-batch, until <see cref="EndBackward"/>.</summary>
    public void BeginBackward(int chunk, int microBatch) => pending.Add((chunk, microBatch), collecting = []);

    /// <summary>Ends a backward pass, and throws any error that occurred inside it.</summary>
    public void EndBackward()
    {
        collecting = null;
        Failure.ThrowIfAny();
    }

    /// <summary>Computes the deferred weight gradients of a micro-batch.</summary>
    public void Compute(int chunk, int microBatch)
    {
        if (!pending.Remove((chunk, microBatch), out var entries)) return;
        using var noGradient = no_grad();
        foreach ((DeferredLinear layer, Tensor input, Tensor outputGradient) in entries)
        {
            using DisposeScope scope = NewDisposeScope();
            layer.Accumulate(input, outputGradient);
            input.Dispose();
            outputGradient.Dispose();
        }
    }

    /// <summary>Defers a layer's weight gradient. Outside a scheduled backward pass, computes it at once.</summary>
    public void Add(DeferredLinear layer, Tensor input, Tensor outputGradient)
    {
        if (collecting is null) layer.Accumulate(input, outputGradient);
        else collecting.Add((layer, input.detach().DetachFromDisposeScope(), outputGradient.detach().DetachFromDisposeScope()));
    }
}
