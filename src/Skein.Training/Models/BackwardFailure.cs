using System.Runtime.ExceptionServices;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Keeps the first error of what runs inside a backward pass until the pass is over, since an exception would end the process. After an
/// error nothing more is run: the failed group tells the other ranks.
/// </summary>
internal sealed class BackwardFailure
{
    private Exception? first;

    /// <summary>The first error in this thread's step, which replaces autograd's complaint about the missing gradient.</summary>
    [field: ThreadStatic]
    public static ExceptionDispatchInfo? Cause { get; set; }

    /// <summary>
    /// Ends the backward pass from a function that cannot even allocate a gradient. Autograd refuses the returned scalar as the gradient of
    /// any input with dimensions.
    /// </summary>
    public static Tensor Abort(Exception error)
    {
        Cause ??= ExceptionDispatchInfo.Capture(error);
        return zeros([], float32, CPU);
    }

    /// <summary>Returns the failures of a model's modules, each once.</summary>
    public static IReadOnlyList<BackwardFailure> Of(nn.Module model) =>
    [
        .. model.modules().Prepend(model).SelectMany(static module => (nn.Module[])[module, ModuleTree.Unwrap(module)])
            .SelectMany(static module => (object?[])[module, BatchNormHooks.NormalizerOf(module), RecomputingHooks.Of(module)])
            .OfType<IRunsInBackward>().Select(static module => module.Failure).Distinct(),
    ];

    /// <summary>Runs a piece of a backward pass.</summary>
    /// <returns>Whether it ended well; if not, what it was to compute is missing.</returns>
    public bool Run(Action body)
    {
        if (first is not null) return false;
        try
        {
            body();
            return true;
        }
        catch (Exception error)
        {
            first = error;
            Cause ??= ExceptionDispatchInfo.Capture(error);
            return false;
        }
    }

    /// <summary>Throws the error that a backward pass had, if any. Call it after the pass.</summary>
    public void ThrowIfAny()
    {
        if (first is not null) ExceptionDispatchInfo.Throw(first);
    }
}

/// <summary>A module with code of its own in backward passes, whose errors are looked for after them.</summary>
internal interface IRunsInBackward
{
    /// <summary>The module's errors.</summary>
    BackwardFailure Failure { get; }
}
