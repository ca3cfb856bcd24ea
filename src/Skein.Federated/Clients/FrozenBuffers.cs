using Skein.Training;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Federated;

/// <summary>
/// Keeps a model's buffers constant during federated training. Clients send parameters only, and running statistics would hold exact means
/// of private data. A normalization layer that is in evaluation mode when the model is handed over stays frozen.
/// </summary>
internal sealed class FrozenBuffers(nn.Module model)
{
    private const string Statistics = "running_mean";

    private readonly nn.Module[] frozen = [.. model.modules().Where(static module => !module.training && HasStatistics(module))];
    private readonly (string Name, Tensor Buffer, byte[] Before)[] buffers =
        [.. model.named_buffers().Select(static entry => (entry.name, entry.buffer, entry.buffer.bytes.ToArray()))];

    /// <summary>Checks the model as <see cref="EnterTraining"/> does, without changing its mode.</summary>
    public void CheckLayers()
    {
        using TrainingModes modes = TrainingModes.Evaluate(model);
        EnterTraining();
    }

    /// <summary>Puts the model into training mode, except for its frozen layers.</summary>
    /// <exception cref="NotSupportedException">A normalization layer would update its running statistics.</exception>
    public void EnterTraining()
    {
        model.train();
        foreach (nn.Module module in frozen) module.eval();
        foreach ((string name, nn.Module module) in ModuleTree.Named(model))
        {
            if (module is BatchNorm or InstanceNorm && module.training && HasStatistics(module)) throw Changes($"{name}.{Statistics}");
        }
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

        if (changed is not null) throw Changes(changed);
    }

    private static bool HasStatistics(nn.Module module) =>
        module.named_buffers(recurse: false).Any(static entry => entry.name == Statistics);

    private static NotSupportedException Changes(string buffer) => new(
        $"training changes the model's buffer '{buffer}', as batch normalization does, but clients send only parameters: freeze the layer "
        + "by calling eval() on it, or use GroupNorm or LayerNorm");
}
