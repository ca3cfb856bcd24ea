using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>Calls the operators of LibTorch that TorchSharp does not wrap. Thread-safe.</summary>
/// <remarks>
/// They go through TorchScript, because LibTorch's C function <c>torch_call_dispatcher</c> cannot pass a <c>Scalar</c>, and prints an
/// error instead of returning its text.
/// </remarks>
internal static class ScriptedOperators
{
    private const string Source = """
        def copy(targets: List[Tensor], sources: List[Tensor]):
            torch._foreach_copy_(targets, sources)

        def scale(tensors: List[Tensor], factor: float):
            torch._foreach_mul_(tensors, factor)

        def scale_by_tensor(tensors: List[Tensor], factor: Tensor):
            torch._foreach_mul_(tensors, factor)

        def add_scaled(targets: List[Tensor], sources: List[Tensor], factor: float):
            torch._foreach_add_(targets, sources, alpha=factor)

        def add_products(stack: Tensor, left: Tensor, right: Tensor, beta: float, alpha: float) -> Tensor:
            return torch.baddbmm(stack, left, right, beta=beta, alpha=alpha)

        def clamp(tensors: List[Tensor], limit: float):
            torch._foreach_clamp_min_(tensors, -limit)
            torch._foreach_clamp_max_(tensors, limit)

        def norms(tensors: List[Tensor], dtype: int) -> Tensor:
            return torch.stack(torch._foreach_norm(tensors, 2, dtype))

        def rms_norm(values: Tensor, weight: Tensor, epsilon: float) -> Tensor:
            return torch.rms_norm(values, weight.size(), weight, epsilon)

        def multiply_into(left: Tensor, right: Tensor, dtype: int) -> Tensor:
            return torch.mm(left, right, out_dtype=dtype)

        def attend(queries: Tensor, keys: Tensor, values: Tensor, has_groups: bool) -> Tensor:
            return torch.scaled_dot_product_attention(queries, keys, values, is_causal=True, enable_gqa=has_groups)

        def attend_in_window(queries: Tensor, keys: Tensor, values: Tensor, length: int, earlier: int) -> Tensor:
            return torch._flash_attention_forward(queries, keys, values, None, None, length, length, 0.0, True, False,
                                                  window_size_left=earlier, window_size_right=0)[0]

        def attend_packed(queries: Tensor, keys: Tensor, values: Tensor, bounds: Tensor, longest: int, earlier: int) -> Tensor:
            return torch._flash_attention_forward(queries, keys, values, bounds, bounds, longest, longest, 0.0, True, False,
                                                  window_size_left=earlier, window_size_right=0)[0]

        def unpack_scale(scale: List[Tensor]) -> Tuple[Optional[Tensor], Optional[Tensor]]:
            if len(scale) == 0:
                return None, None
            return scale[0], scale[1]

        def sgd(values: List[Tensor], gradients: List[Tensor], buffers: List[Tensor], scale: List[Tensor], rate: float, decay: float,
                momentum: float, nesterov: bool):
            divisor, skips = unpack_scale(scale)
            torch._fused_sgd_(values, gradients, buffers, lr=rate, weight_decay=decay, momentum=momentum, dampening=0.0,
                              nesterov=nesterov, maximize=False, is_first_step=False, grad_scale=divisor, found_inf=skips)

        def adam(values: List[Tensor], gradients: List[Tensor], means: List[Tensor], squares: List[Tensor], steps: Tensor,
                 scale: List[Tensor], rate: float, decay: float, beta1: float, beta2: float, eps: float, decoupled: bool):
            divisor, skips = unpack_scale(scale)
            if decoupled:
                torch._fused_adamw_(values, gradients, means, squares, [], steps.unbind(), lr=rate, weight_decay=decay, beta1=beta1,
                                    beta2=beta2, eps=eps, amsgrad=False, maximize=False, grad_scale=divisor, found_inf=skips)
            else:
                torch._fused_adam_(values, gradients, means, squares, [], steps.unbind(), lr=rate, weight_decay=decay, beta1=beta1,
                                   beta2=beta2, eps=eps, amsgrad=False, maximize=False, grad_scale=divisor, found_inf=skips)

        def pinned(like: Tensor) -> Tensor:
            return torch.empty(like.size(), dtype=like.dtype, pin_memory=True)

        def version(tensor: Tensor) -> int:
            return -1 if torch.is_inference(tensor) else torch._version(tensor)

        """;

    private static readonly Lazy<jit.CompilationUnit> Unit = new(static () => TorchScript.Compile(Source));

    /// <summary>Calls a function of the script without gradients. The arguments are tensors, arrays of them, numbers or flags.</summary>
    public static object Call(string function, params ReadOnlySpan<object> arguments)
    {
        using var noGradient = no_grad();
        return CallWithGradients(function, arguments);
    }

    /// <summary>Like <see cref="Call"/>, but autograd records the operators.</summary>
    public static object CallWithGradients(string function, params ReadOnlySpan<object> arguments)
    {
        // TorchSharp would convert a double to a Scalar that a finalizer may free during the call.
        object[] held = Array.ConvertAll(arguments.ToArray(), static argument => argument is double number ? number.ToScalar() : argument);
        try
        {
            return Unit.Value.invoke(function, held);
        }
        finally
        {
            foreach (object argument in held) (argument as Scalar)?.Dispose();
        }
    }
}
