using Skein.ParameterServer.Client;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// One step's gradients, ready for a push to the parameter servers: the dense gradients in CPU memory, and the gradients of embedding rows.
/// </summary>
/// <remarks>The constructor collects the gradients that the backward passes have left, and resets those of the embedding tables.</remarks>
internal sealed class StepGradients(HeldParameters held, IEnumerable<RemoteEmbedding> tables) : IDisposable
{
    private readonly Tensor?[] gradients = [.. held.All.Select(static entry => GetHostGradient(entry.Parameter))];

    /// <summary>The gradient of each held parameter. The address is 0 if the parameter is frozen or has no gradient.</summary>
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
