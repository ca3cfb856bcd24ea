using Skein.Preprocessing.Video;

namespace Skein.Edge.Video;

/// <summary>
/// Remembers the model that a reader gives its frames to, so that the decoding thread can resize the next frame while that model runs.
/// Thread-safe.
/// </summary>
internal sealed class ResizeAhead
{
    private volatile PixelInput? wanted;

    /// <summary>Converts a frame for the latest model; null if there is none.</summary>
    public ResizedFrame? Prepare(DecodedFrame frame) =>
        wanted is { } input ? new(input, input.Convert(frame.Pixels, frame.Format.Height, frame.Format.Width)) : null;

    public void Request(PixelInput input) => wanted = input;
}

/// <summary>A frame as the input of a model.</summary>
internal sealed record ResizedFrame(PixelInput Input, Dictionary<string, OnnxTensor> Tensors);
