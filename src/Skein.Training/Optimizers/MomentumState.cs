using TorchSharp.Modules;
using static TorchSharp.torch;
using TorchState = TorchSharp.Modules.OptimizerState;

namespace Skein.Training.Optimizers;

/// <summary>Muon's state for a matrix. SGD's has the same field, but cannot load the state of a parameter without a step.</summary>
internal sealed class MomentumState(Parameter parameter) : TorchState(parameter), IDisposable
{
    /// <summary>The moving average of the gradient; null before the first step. Checkpoints store it under this name.</summary>
    public Tensor? momentum_buffer;

    public override void Initialize(OptimizerOptions options) => Replace(null);

    public override void SaveStateDict(BinaryWriter writer) => SaveConditionalStateTensor(writer, momentum_buffer?.contiguous());

    public override void LoadStateDict(BinaryReader reader)
    {
        Tensor? loaded = null;
        LoadConditionalStateTensor(reader, ref loaded, _parameter.device);
        Replace(loaded);
    }

    public override void LoadStateDict(TorchState source) =>
        Replace(((MomentumState)source).momentum_buffer?.to(_parameter.device, copy: true));

    public override void to(Device device) => Replace(momentum_buffer?.to(device, copy: true));

    public void Dispose() => Replace(null);

    private void Replace(Tensor? values)
    {
        momentum_buffer?.Dispose();
        momentum_buffer = values?.DetachFromDisposeScope();
    }
}
