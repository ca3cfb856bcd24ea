using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>
/// Consecutive layers of a <see cref="Sequential"/>, from a convolution to a pooling layer, that train in the channels-last layout. Hooks
/// convert the images before the first layer, and back after the last. The gain comes from the pooling, and only the rounding differs.
/// On a GPU it comes from the tensor cores, for which cuDNN would transpose the images around every convolution, so a run needs no pooling.
/// </summary>
/// <remarks>
/// The program must never see that layout, on which its <c>view</c> would fail. So a run has only TorchSharp's own layers, without the
/// program's hooks. It converts only inside the <c>call</c> of its <see cref="Sequential"/>, since a program may also call the layers one
/// by one, or in a slice.
/// </remarks>
internal sealed class ChannelsLastRun(Sequential parent, Layer[] layers)
{
    // Batch norm is vectorized over the channels, and up to 1.6 times as slow with a partly filled vector.
    private const int VectorChannels = 8;

    // Of the first convolution's output. Below these sizes, the two conversions cost as much as they gain.
    private const int MinPixels = 64, MinElements = 1 << 15;

    [ThreadStatic]
    private static Sequential? calling;

    [ThreadStatic]
    private static (ChannelsLastRun? Run, Tensor? Input) converted;

    /// <summary>Whether any batch has been converted.</summary>
    public bool HasConverted { get; private set; }

    /// <summary>Returns the runs of a model.</summary>
    public static List<ChannelsLastRun> Find(nn.Module model, bool isOnGpu)
    {
        List<ChannelsLastRun> runs = [];
        foreach (Sequential parent in ModuleTree.All(model).OfType<Sequential>())
        {
            // A derived class may run the layers in its own way.
            if (parent.GetType() != typeof(Sequential)) continue;
            nn.Module[] children = [.. parent.children()];
            for (int first = 0; first < children.Length; first++)
            {
                if (children[first] is not Conv2d) continue;
                Layer[] known = [.. children.Skip(first).TakeWhile(SuitsLayout).Cast<Layer>()];
                // The hooks of a synchronized batch norm replace its output later, in the layout of its input.
                int count = Array.FindLastIndex(known, layer => isOnGpu ? layer is not BatchNorm2d : layer is MaxPool2d or AvgPool2d) + 1;
                // The hooks could not tell two uses of the first layer apart.
                if (count < 2 || children.Count(child => child == known[0]) > 1) continue;
                runs.Add(new ChannelsLastRun(parent, known[..count]));
                first += count - 1;
            }
        }

        return runs;
    }

    /// <summary>Hooks the layers, and returns the action that removes the hooks.</summary>
    public Action Hook()
    {
        Action unhook = ModuleCalls.Observe(parent, () => calling = parent, static () => calling = null);
        unhook += layers[0].register_forward_pre_hook((_, input) => Enter(input)).remove;
        unhook += layers[^1].register_forward_hook((_, _, output) => Leave(output)).remove;
        return unhook;
    }

    // Elementwise dropout is missing, because its mask depends on the layout.
    private static bool SuitsLayout(nn.Module layer) => layer switch
    {
        Conv2d convolution => convolution.out_channels >= VectorChannels,
        BatchNorm2d norm => norm.num_features % VectorChannels == 0,
        MaxPool2d or AvgPool2d or Dropout2d or Identity => true,
        ReLU or ReLU6 or LeakyReLU or ELU or GELU or SiLU or Mish or Hardswish or Tanh or Sigmoid => true,
        _ => false,
    };

    private bool Gains(Tensor input)
    {
        if (input.Dimensions != 4 || !input.is_contiguous()) return false;
        bool usesTensorCores = Autocast.IsOn || input.ElementSize == 2 || backends.cudnn.allow_tf32;
        if (input.device_type != DeviceType.CPU && !usesTensorCores) return false;
        var first = (Conv2d)layers[0];
        long pixels = input.size(2) * input.size(3) / (first.stride[0] * first.stride[^1]);
        return pixels >= MinPixels && input.size(0) * first.out_channels * pixels >= MinElements;
    }

    private Tensor Enter(Tensor input)
    {
        if (calling != parent || !parent.training || !Gains(input) || Array.Exists(layers, ModuleCalls.HasProgramHooks)) return input;
        HasConverted = true;
        using DisposeScope scope = NewDisposeScope();
        // The backward pass of these views gives the input's gradient the ordinary layout.
        Tensor images = input.requires_grad ? input.view(-1).view(input.shape) : input;
        converted = (this, ImageLayout.ChannelsLast(images).MoveToOuterDisposeScope());
        return converted.Input;
    }

    private Tensor Leave(Tensor output)
    {
        if (converted.Run != this) return output;
        converted.Input!.Dispose();
        converted = default;
        using Tensor channelsLast = output;
        return channelsLast.contiguous();
    }
}
