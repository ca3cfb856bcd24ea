using static TorchSharp.torch;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>Converts image tensors to the channels-last memory format.</summary>
internal static class ImageLayout
{
    /// <summary>
    /// Returns the images [n, c, h, w] in channels-last memory format, like <c>torch.channels_last</c>. Convolutions preserve this format,
    /// and LibTorch vectorizes pooling over it: on a CPU, max pooling is ten times as fast. Single-channel images are not copied.
    /// </summary>
    public static Tensor ChannelsLast(Tensor images)
    {
        if (images.dim() != 4)
        {
            throw new ArgumentException(
                $"images must have the shape [n, c, h, w], not [{string.Join(", ", images.shape)}]", nameof(images));
        }

        long[] shape = images.shape;
        // One channel lies the same way in both layouts: only the strides have to say so.
        Tensor last = shape[1] == 1 ? images.reshape(shape[0], shape[2], shape[3], 1) : images.permute(0, 2, 3, 1).contiguous();
        return last.permute(0, 3, 1, 2);
    }
}
