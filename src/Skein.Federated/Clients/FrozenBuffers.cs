using Skein.Training.State;

namespace Skein.Federated.Clients;

/// <summary>
/// Keeps the buffers that clients do not send constant during federated training. A normalization layer that is in evaluation mode when the
/// model is handed over stays frozen.
/// </summary>
/// <param name="model">The model.</param>
/// <param name="shared">The names of the buffers that training may change.</param>
internal sealed class FrozenBuffers(nn.Module model, IReadOnlySet<string> shared)
{
    private readonly nn.Module[] frozen = [.. model.modules().Where(static module => !module.training && HasStatistics(module))];
    private readonly (string Name, Tensor Buffer, byte[] Before)[] buffers =
    [
        .. model.named_buffers().Where(entry => !shared.Contains(entry.name))
            .Select(static entry => (entry.name, entry.buffer, entry.buffer.bytes.ToArray())),
    ];

    /// <summary>Puts the model into training mode, except for its frozen layers.</summary>
    public void EnterTraining()
    {
        model.train();
        foreach (nn.Module module in frozen) module.eval();
    }

    /// <summary>Checks that training changed no buffer, and restores any that it did change.</summary>
    /// <exception cref="NotSupportedException">A buffer changed; names it.</exception>
    public void CheckUnchanged()
    {
        string? changed = null;
        foreach ((string name, Tensor buffer, byte[] before) in buffers)
        {
            if (buffer.bytes.SequenceEqual(before)) continue;
            before.CopyTo(buffer.bytes);
            changed ??= name;
        }

        if (changed is null) return;
        throw new NotSupportedException(
            $"training changes the model's buffer '{changed}', but clients send only parameters and the running statistics of BatchNorm "
            + "and InstanceNorm layers: keep the buffer constant");
    }

    private static bool HasStatistics(nn.Module module) =>
        module.named_buffers(recurse: false).Any(static entry => entry.name == NormStatistics.Mean);
}
