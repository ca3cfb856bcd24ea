using Skein.ParameterServer;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The gradients of a worker's step as they are pushed: those of parameters, in host memory, and those of rows of tables.
/// </summary>
/// <remarks>Creating it takes what the backward passes have left.</remarks>
internal sealed class StepGradients(HeldParameters held, IEnumerable<RemoteEmbedding> tables) : IDisposable
{
    private readonly Tensor?[] gradients = [.. held.All.Select(static entry => GetHostGradient(entry.Parameter))];

    /// <summary>One for each parameter that servers hold; absent for what has none or is frozen.</summary>
    public ParameterMemory[] Memory => [.. gradients.Zip(held.All, static (gradient, entry) =>
        new ParameterMemory(gradient is null ? 0 : HostStaging.Address(gradient), entry.Parameter.numel()))];

    public IReadOnlyList<RowGradients> Rows { get; private set; } = [.. tables.SelectMany(static table => table.ReadAndResetGradients())];

    /// <summary>Drops all gradients, for a push without samples.</summary>
    public void Clear()
    {
        Dispose();
        Array.Clear(gradients);
        Rows = [];
    }

    public void Dispose()
    {
        foreach (Tensor? gradient in gradients) gradient?.Dispose();
    }

    private static Tensor? GetHostGradient(Parameter parameter)
    {
        Tensor? gradient = parameter.requires_grad ? parameter.grad : null;
        if (gradient is null || (gradient.is_contiguous() && HostStaging.IsAddressable(gradient))) return gradient;
        using (gradient) return HostStaging.ToHost(gradient);
    }
}
