using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Looks at what every module of a model returns, and at the gradients between them. What is no number there may well be meant, as in a
/// mask: the first place is remembered, and told once the loss or a gradient is none either. Not thread-safe.
/// </summary>
internal sealed class AnomalyWatch : IDisposable
{
    private readonly StepBatch batch;
    private readonly int rank;
    private readonly Action? unhook;
    private readonly Stack<object?[]> calls = [];
    private NonFiniteValueException? firstAnomaly;
    private long step;

    /// <summary>Follows a model.</summary>
    /// <param name="model">The attached one.</param>
    /// <param name="batch">What it is run on.</param>
    /// <param name="rank">This one's.</param>
    public AnomalyWatch(nn.Module model, StepBatch batch, int rank)
    {
        (this.batch, this.rank) = (batch, rank);
        unhook = ModuleCalls.HookAll(model, "", BeforeForward, AfterForward);
    }

    /// <summary>The anomaly that was found in a backward pass, where nothing may throw.</summary>
    public BackwardFailure Failure { get; } = new();

    /// <summary>Begins with a step, counted from 1.</summary>
    public void Begin(long number)
    {
        (step, firstAnomaly) = (number, null);
        calls.Clear();
    }

    /// <summary>The loss of a micro-batch is no number.</summary>
    /// <exception cref="NonFiniteValueException">Always.</exception>
    public void ThrowForNonFiniteLoss() => throw firstAnomaly ?? CreateError(null, "the loss, although the model's outputs were finite", null);

    /// <inheritdoc/>
    public void Dispose() => unhook?.Invoke();

    private void BeforeForward(object?[] inputs, string name, bool isLeaf)
    {
        if (!is_grad_enabled()) return;
        if (name.Length == 0 && firstAnomaly is null && ModuleCalls.TensorsOf(inputs).FirstOrDefault(HasNonFinite) is { } bad)
        {
            firstAnomaly = CreateError(null, "the input samples", bad);
        }

        // A module with children may change its input in place, which what tells of a backward pass does not allow.
        int input = isLeaf ? Array.FindIndex(inputs, static input => input is Tensor { requires_grad: true }) : -1;
        if (input >= 0) inputs[input] = BackwardNotice.At((Tensor)inputs[input]!, gradient => Failure.Run(() => CheckGradient(gradient, name)));
        calls.Push([.. inputs]);
    }

    private void AfterForward(object? output, string name, nn.Module module)
    {
        if (!is_grad_enabled() || !calls.TryPop(out object?[]? inputs) || firstAnomaly is not null) return;
        if (ModuleCalls.TensorsOf(output).FirstOrDefault(HasNonFinite) is not { } bad) return;
        string what = name.Length == 0 ? "the model" : $"module '{name}'";
        string? parameter = module.named_parameters(recurse: false).FirstOrDefault(static entry => HasNonFinite(entry.parameter)).name;
        firstAnomaly = CreateError(name, parameter is not null ? $"the parameter '{parameter}' of {what}, which the last update made non-finite"
            : ModuleCalls.TensorsOf(inputs).Any(HasNonFinite) ? $"the computation before {what}"
            : $"the output of {what} ({module.GetType().Name}), whose inputs and parameters were finite", bad);
    }

    private void CheckGradient(Tensor gradient, string name)
    {
        if (HasNonFinite(gradient)) throw firstAnomaly ?? CreateError(name, $"the backward pass of module '{name}', whose outputs were finite", gradient);
    }

    private NonFiniteValueException CreateError(string? layer, string place, Tensor? value) => new(rank, step, layer, place, FindNonFiniteSamples(value));

    /// <summary>The samples whose rows are no numbers.</summary>
    private long[] FindNonFiniteSamples(Tensor? value)
    {
        ReadOnlySpan<long> samples = batch.CurrentSamples;
        if (value is null || value.dim() == 0 || samples.IsEmpty || value.shape[0] % samples.Length != 0) return [];
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        // Some models have several rows for a sample, as one for each token.
        bool[] rows = [.. value.isfinite().reshape(samples.Length, -1).all(1).cpu().data<bool>()];
        return [.. samples.ToArray().Where((_, i) => !rows[i])];
    }

    private static bool HasNonFinite(Tensor tensor)
    {
        if (!tensor.is_floating_point()) return false;
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        return !tensor.isfinite().all().ToBoolean();
    }
}
