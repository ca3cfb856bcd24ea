using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Tells when a module's forward and backward begin and end. <see cref="BackwardObserver"/> says why all gradients of the module are
/// there when the backward pass comes to one of its inputs: all of them were there before the module began.
/// </summary>
internal static class UnitHooks
{
    /// <param name="module">One of which <see cref="ModuleCalls"/> are told.</param>
    /// <param name="keep">Returns an output in a form that outlasts the end of the forward pass.</param>
    /// <param name="forwardBegins">May throw.</param>
    /// <param name="forwardEnds">
    /// May throw; told whether a backward pass can follow, and whether its beginning will be told of: not where the output is of a type
    /// that hides its tensors.
    /// </param>
    /// <param name="backwardBegins">Must not throw. Called for each of the outputs that are used.</param>
    /// <param name="backwardEnds">Must not throw. Called for each of the inputs that need a gradient.</param>
    /// <returns>The action that removes the hooks.</returns>
    public static Action Register(
        nn.Module module, Func<Tensor, Tensor> keep, Action forwardBegins, Action<bool, bool> forwardEnds, Action backwardBegins,
        Action backwardEnds) =>
        ModuleCalls.Hook(
            module,
            inputs =>
            {
                forwardBegins();
                bool isKnown = true;
                if (!is_grad_enabled()) return;
                for (int i = 0; i < inputs.Length; i++)
                {
                    inputs[i] = ModuleCalls.Replace(
                        inputs[i], input => input.requires_grad ? BackwardNotice.At(input, backwardEnds) : input, ref isKnown);
                }
            },
            output =>
            {
                bool hasGraph = false, isTold = true, isKnown = true;
                output = ModuleCalls.Replace(output, keep, ref isKnown);
                if (is_grad_enabled())
                {
                    output = ModuleCalls.Replace(
                        output,
                        result =>
                        {
                            hasGraph |= result.requires_grad;
                            return result.requires_grad ? BackwardNotice.At(result, backwardBegins) : result;
                        },
                        ref isTold);
                }

                forwardEnds(hasGraph || !isTold, isTold);
                return output;
            });
}
