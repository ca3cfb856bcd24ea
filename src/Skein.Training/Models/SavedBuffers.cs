using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>A copy of buffers, such as running statistics, for undoing a forward pass that must not count.</summary>
internal sealed class SavedBuffers(IEnumerable<Tensor> buffers) : IDisposable
{
    private readonly (Tensor Buffer, Tensor Value)[] saved = [.. buffers.Select(static buffer => (buffer, buffer.clone()))];

    public void Restore()
    {
        using var noGradient = no_grad();
        foreach ((Tensor buffer, Tensor value) in saved) RepeatedElements.Overwrite(buffer, value);
    }

    public void Dispose()
    {
        foreach ((_, Tensor value) in saved) value.Dispose();
    }
}
