using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Tells when a module's forward and backward begin and end. <see cref="BackwardObserver"/> says why all gradients of the module are
/// there when the backward pass comes to one of its inputs: all of them were there before the module began.
/// </summary>
internal sealed class UnitHooks
{
    // For each running call, the notice of an input that the module does not get; null if there is none.
    private readonly Stack<Tensor?> inputNotices = [];

    /// <summary>Returns an output in a form that outlasts the end of the forward pass.</summary>
    public Func<Tensor, Tensor> PreserveOutput { get; init; } = static output => output;

    /// <summary>May throw.</summary>
    public Action? ForwardBegins { get; init; }

    /// <summary>
    /// May throw; told whether a backward pass can follow, and whether its beginning will be told of: not where the output is of a type
    /// that hides its tensors.
    /// </summary>
    public Action<bool, bool>? ForwardEnds { get; init; }

    /// <summary>Must not throw. Called for each of the outputs that are used.</summary>
    public Action BackwardBegins { get; init; } = static () => { };

    /// <summary>Must not throw. Called at least once if an input needs a gradient.</summary>
    public Action BackwardEnds { get; init; } = static () => { };

    /// <summary>
    /// Whether the module gets its caller's own tensors, at the cost of one addition in the backward pass. Otherwise, if it modifies an
    /// input in place, the caller sees the new values but their gradient skips that operation.
    /// </summary>
    public bool PreservesInputs { get; init; }

    /// <summary>Hooks a module of which <see cref="ModuleCalls"/> are told.</summary>
    /// <returns>The action that removes the hooks.</returns>
    public Action Register(nn.Module module) => ModuleCalls.Hook(module, BeforeForward, AfterForward);

    private void BeforeForward(object?[] inputs)
    {
        ForwardBegins?.Invoke();
        bool isKnown = true, replaces = is_grad_enabled() && !PreservesInputs;
        for (int i = 0; replaces && i < inputs.Length; i++)
        {
            inputs[i] = ModuleCalls.Replace(
                inputs[i], input => input.requires_grad ? BackwardNotice.At(input, BackwardEnds) : input, ref isKnown);
        }

        if (!PreservesInputs) return;
        bool hasGraph = is_grad_enabled() && !ChunkedCrossEntropy.IsRunning;
        Tensor? first = hasGraph ? ModuleCalls.TensorsOf(inputs).FirstOrDefault(static input => input.requires_grad) : null;
        inputNotices.Push(first is null ? null : BackwardNotice.At(first, BackwardEnds).DetachFromDisposeScope());
    }

    private object? AfterForward(object? output)
    {
        using Tensor? inputNotice = PreservesInputs ? inputNotices.Pop() : null;
        bool hasGraph = false, canHookBackward = true, isKnown = true;
        output = ModuleCalls.Replace(output, PreserveOutput, ref isKnown);
        if (is_grad_enabled()) output = ModuleCalls.Replace(output, HookBackward, ref canHookBackward);
        ForwardEnds?.Invoke(hasGraph || !canHookBackward, canHookBackward);
        return output;

        Tensor HookBackward(Tensor result)
        {
            if (!result.requires_grad) return result;
            hasGraph = true;
            return inputNotice is null ? BackwardNotice.At(result, BackwardBegins) : BackwardNotice.Before(result, inputNotice, BackwardBegins);
        }
    }
}
