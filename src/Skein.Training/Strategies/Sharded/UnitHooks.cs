using Skein.Training.Strategies.DataParallelism;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>Calls four hooks around a module's forward and backward pass, like PyTorch's forward and full backward hooks.</summary>
/// <remarks>
/// TorchSharp has no backward hooks. They are built from <em>notices</em> (<see cref="BackwardNotice"/>): identity functions in the
/// autograd graph that call an action when the backward pass reaches them.
/// <code>
/// input → notice (BackwardEnds) → module → notice (BackwardBegins) → output
/// </code>
/// When the backward pass reaches an input, all gradients of the module are complete; <see cref="BackwardObserver"/> explains why.
/// <para>
/// With <see cref="PreservesInputs"/>, the module gets the original input. The input's notice is then a side branch, which joins the graph
/// at the output's notice, and gets a gradient of zeros from it.
/// </para>
/// </remarks>
internal sealed class UnitHooks
{
    // With PreservesInputs, the notice on an input of each running call; null if no input requires a gradient.
    private readonly Stack<Tensor?> inputNotices = [];

    /// <summary>Replaces each output with a tensor that stays valid after ZeRO has freed the module's parameters.</summary>
    public Func<Tensor, Tensor> PreserveOutput { get; init; } = static output => output;

    /// <summary>Called before the forward pass. May throw.</summary>
    public Action? ForwardBegins { get; init; }

    /// <summary>
    /// Called after the forward pass. May throw. Its arguments say whether a backward pass can follow, and whether
    /// <see cref="BackwardBegins"/> will then be called, which is impossible if the output's type hides its tensors.
    /// </summary>
    public Action<bool, bool>? ForwardEnds { get; init; }

    /// <summary>Called when the backward pass reaches an output, once for each that was used. Must not throw.</summary>
    public Action BackwardBegins { get; init; } = static () => { };

    /// <summary>
    /// Called when the backward pass reaches an input that requires a gradient, so possibly never or repeatedly. Must not throw.
    /// </summary>
    public Action BackwardEnds { get; init; } = static () => { };

    /// <summary>
    /// Whether the module gets its caller's own tensors, at the cost of one addition in the backward pass. Otherwise, if it modifies an
    /// input in place, the caller sees the new values but their gradient skips that operation.
    /// </summary>
    public bool PreservesInputs { get; init; }

    /// <summary>Hooks a module, which must be invoked through <c>call</c>.</summary>
    /// <returns>The action that removes the hooks.</returns>
    public Action Register(nn.Module module) => ModuleCalls.Hook(module, BeforeForward, AfterForward);

    private void BeforeForward(object?[] inputs)
    {
        ForwardBegins?.Invoke();
        if (is_grad_enabled() && !PreservesInputs) HookInputs(inputs);
        if (!PreservesInputs) return;

        // The module gets the original input, so AfterForward must connect this notice to the graph through the outputs.
        bool hasGraph = is_grad_enabled() && !ChunkedCrossEntropy.IsRunning;
        Tensor? first = hasGraph ? ModuleCalls.TensorsOf(inputs).FirstOrDefault(static input => input.requires_grad) : null;
        inputNotices.Push(first is null ? null : BackwardNotice.At(first, BackwardEnds).DetachFromDisposeScope());
    }

    private void HookInputs(object?[] inputs)
    {
        bool isKnownType = true;
        for (int i = 0; i < inputs.Length; i++)
        {
            inputs[i] = ModuleCalls.Replace(
                inputs[i], input => input.requires_grad ? BackwardNotice.At(input, BackwardEnds) : input, ref isKnownType);
        }
    }

    private object? AfterForward(object? output)
    {
        using Tensor? inputNotice = PreservesInputs ? inputNotices.Pop() : null;
        // Replace clears its last argument if the output has a type in which it cannot find the tensors.
        bool hasGraph = false, canHookBackward = true, isKnownType = true;
        output = ModuleCalls.Replace(output, PreserveOutput, ref isKnownType);
        if (is_grad_enabled()) output = ModuleCalls.Replace(output, HookBackward, ref canHookBackward);
        ForwardEnds?.Invoke(hasGraph || !canHookBackward, canHookBackward);
        return output;

        Tensor HookBackward(Tensor result)
        {
            if (!result.requires_grad) return result;
            hasGraph = true;
            if (inputNotice is null) return BackwardNotice.At(result, BackwardBegins);
            return BackwardNotice.Before(result, inputNotice, BackwardBegins);
        }
    }
}
