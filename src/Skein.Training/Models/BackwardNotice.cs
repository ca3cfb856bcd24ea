using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>TorchSharp has no hooks on tensors, so an identity function tells when a backward pass comes by.</summary>
/// <remarks>
/// <para>
/// To overlap communication with the backward pass, a strategy must know which gradients are complete. A forward hook therefore inserts
/// this function next to a module. Data parallel, ZeRO, tracing and <c>--detect-anomaly</c> all rely on it. LibTorch runs the backward pass
/// in reverse order of the forward pass, so data parallel needs only about one such function per gradient bucket (<c>BackwardObserver</c>).
/// </para>
/// <para>
/// The cost is that errors must be held until the pass ends (<c>BackwardFailure</c>). Modules invoked with <c>forward</c> instead of
/// <c>call</c> skip the hooks. For modules with several inputs or outputs, data parallel uses <c>AutogradHooks</c> instead.
/// </para>
/// </remarks>
internal static class BackwardNotice
{
    // The engine has taken this gradient when the next notice is reached. Its dispose scope would keep it until the end of the pass.
    [ThreadStatic]
    private static Tensor? handedOver;

    /// <summary>The same tensor for the rest of the forward pass.</summary>
    /// <param name="tensor">Needs a gradient.</param>
    /// <param name="reached">Called in the backward pass, where an exception would end the process: must not throw.</param>
    public static Tensor At(Tensor tensor, Action reached) => At(tensor, _ => reached());

    /// <inheritdoc cref="At(Tensor, Action)"/>
    /// <param name="tensor">Needs a gradient.</param>
    /// <param name="reached">Gets the tensor's gradient.</param>
    public static Tensor At(Tensor tensor, Action<Tensor> reached) =>
        ChunkedCrossEntropy.IsRunning ? tensor : UndefinedGradient.Apply<Identity>(tensor, reached);

    /// <summary>Like <see cref="At(Tensor, Action)"/>, and makes the pass continue to an earlier notice that nothing else uses.</summary>
    /// <param name="tensor">Needs a gradient.</param>
    /// <param name="earlier">The result of an earlier notice, which gets a gradient of zeros.</param>
    /// <param name="reached">Must not throw.</param>
    public static Tensor Before(Tensor tensor, Tensor earlier, Action reached) =>
        UndefinedGradient.Apply<Joining>(tensor, earlier, reached);

    private static Tensor HandOver(autograd.AutogradContext context, Tensor gradient)
    {
        handedOver?.Dispose();
        return handedOver = UndefinedGradient.Materialize(context, gradient);
    }

    private sealed class Joining : autograd.SingleTensorFunction<Joining>
    {
        private const string Reached = "reached", Earlier = "earlier";

        public override string Name => nameof(BackwardNotice);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            var earlier = (Tensor)vars[1];
            ctx.save_data(Reached, vars[2]);
            ctx.save_data(Earlier, new TensorKind(earlier.shape, earlier.dtype, earlier.device));
            UndefinedGradient.Prepare(ctx, (Tensor)vars[0]);
            return ((Tensor)vars[0]).detach();
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            ((Action)ctx.get_data(Reached))();
            var earlier = (TensorKind)ctx.get_data(Earlier);
            using Tensor zero = zeros([], earlier.Type, earlier.Device);
            return [HandOver(ctx, grad_output), zero.expand(earlier.Shape), null!];
        }

        private sealed record TensorKind(long[] Shape, ScalarType Type, Device Device);
    }

    private sealed class Identity : autograd.SingleTensorFunction<Identity>
    {
        private const string Reached = "reached";

        public override string Name => nameof(BackwardNotice);

        public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
        {
            ctx.save_data(Reached, vars[1]);
            UndefinedGradient.Prepare(ctx, (Tensor)vars[0]);
            // Not a view, which the next layer could not change in place.
            return ((Tensor)vars[0]).detach();
        }

        public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
        {
            Tensor gradient = HandOver(ctx, grad_output);
            ((Action<Tensor>)ctx.get_data(Reached))(gradient);
            return [gradient, null!];
        }
    }
}
