using System.Runtime.InteropServices;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// Runs linear layers with half-precision weights in float32, widening one block of the weight at a time. That allows float32 inputs, and
/// avoids LibTorch's very slow bfloat16 products on CPUs that have no instructions for them. Thread-safe.
/// </summary>
internal static class WidenedLinear
{
    private const long BlockElements = HalfLinear.BlockElements;

    [ThreadStatic]
    private static Tensor? kept;

    public static bool Suits(Linear layer, Tensor input)
    {
        if (Autocast.IsOn) return false;
        return layer is { weight.dtype: ScalarType.BFloat16 or ScalarType.Float16 }
            ? input.dtype == float32 || HalfLinear.IsSlowFor(input)
            : RowProducts.IsPreferred && RowProducts.Suits(input, layer.weight);
    }

    /// <summary>Does what the layer's <c>forward</c> does. The output has the input's dtype.</summary>
    public static Tensor Apply(Linear layer, Tensor input)
    {
        Tensor output = !is_grad_enabled() ? Product(input, layer.weight)
            : layer.weight.requires_grad ? Function.apply(input, layer.weight, layer)
            : input.requires_grad ? Function.apply(input, layer)
            : Product(input, layer.weight);
        return layer.bias is { } bias ? output + bias : output;
    }

    // [..., inputs] and [outputs, inputs] to [..., outputs].
    private static Tensor Product(Tensor input, Tensor weight)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor single = input.to(float32);
        if (RowProducts.Suits(single, weight)) return RowProducts.Multiply(single, weight).to(input.dtype).MoveToOuterDisposeScope();

        Tensor rows = single.flatten(0, -2);
        Tensor output = input.new_empty([.. input.shape[..^1], weight.shape[0]]), flat = output.flatten(0, -2);
        ForEachBlock(weight, (first, block) => flat.narrow(1, first, block.shape[0]).copy_(Multiply(block)));
        return output.MoveToOuterDisposeScope();

        Tensor Multiply(Tensor block) => RowProducts.Suits(rows, block) ? RowProducts.Multiply(rows, block) : rows.mm(block.t());
    }

    private static void ForEachBlock(Tensor weight, Action<long, Tensor> use)
    {
        (long outputs, long inputs) = (weight.shape[0], weight.shape[1]);
        long step = Math.Clamp(BlockElements / inputs, 1, outputs);
        using Tensor buffer = Buffer(step * inputs, weight.device).view(step, inputs);
        for (long first = 0; first < outputs; first += step)
        {
            using DisposeScope scope = NewDisposeScope();
            long count = Math.Min(step, outputs - first);
            use(first, buffer.narrow(0, 0, count).copy_(weight.narrow(0, first, count)));
        }
    }

    // On the CPU each thread keeps one, because allocating it for every product fragments the heap.
    private static Tensor Buffer(long elements, Device device)
    {
        if (device.type != DeviceType.CPU || elements > BlockElements) return empty(elements, float32, device);
        kept ??= empty(BlockElements, float32, CPU).DetachFromDisposeScope();
        return kept.narrow(0, 0, elements);
    }

    // Its arguments are the input, the weight if that is trained, and the layer.
    private sealed class Function : autograd.SingleTensorFunction<Function>
    {
        private const string IsTrained = "is trained";

        // The engine has taken the previous gradient by now; its dispose scope would keep it until the end of the pass.
        [ThreadStatic]
        private static Tensor? handedOver;

        public override string Name => nameof(WidenedLinear);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var layer = (Linear)vars[^1];
            if (vars.Length > 2)
            {
                ctx.save_for_backward([(Tensor)vars[0]]);
                ctx.save_data(IsTrained, true);
            }

            ctx.save_data(nameof(Linear), layer);
            return Product((Tensor)vars[0], layer.weight);
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            try
            {
                return Gradients(ctx, grad_output);
            }
            catch (ExternalException error)
            {
                Tensor refused = BackwardFailure.Abort(error);
                return ctx.get_data(IsTrained) is null ? [refused, null!] : [refused, refused, null!];
            }
        }

        private static List<Tensor> Gradients(autograd.AutogradContext ctx, Tensor grad_output)
        {
            handedOver?.Dispose();
            using DisposeScope scope = NewDisposeScope();
            using var noGradient = no_grad();
            scope.Attach(grad_output);
            Tensor weight = ((Linear)ctx.get_data(nameof(Linear))).weight, flat = grad_output.flatten(0, -2);
            Tensor? input = ctx.get_saved_variables() is [var saved] ? saved.flatten(0, -2).to(float32) : null;
            Tensor? ofWeight = input is null ? null : empty(weight.shape, weight.dtype, weight.device);
            Tensor ofInput = zeros(flat.shape[0], weight.shape[1], float32, flat.device);
            ForEachBlock(weight, (first, block) =>
            {
                Tensor part = flat.narrow(1, first, block.shape[0]).to(float32);
                ofInput.addmm_(part, block);
                ofWeight?.narrow(0, first, block.shape[0]).copy_(part.t().mm(input!));
            });
            handedOver = ofInput.to(flat.dtype).view([.. grad_output.shape[..^1], weight.shape[1]]).MoveToOuterDisposeScope();
            return ofWeight is null ? [handedOver, null!] : [handedOver, ofWeight.MoveToOuterDisposeScope(), null!];
        }
    }
}
