using Skein.Training.Checkpointing;
using Skein.Workloads.Models;

namespace Skein.Workloads.Images;

/// <summary>The weights of torchvision's ResNet-18 or ResNet-50, as the starting point of a classifier or a detector. Immutable.</summary>
/// <remarks>
/// They come from a <c>torch.save</c> or safetensors file, or from its folder. A classifier replaces the last layer, and trains all layers
/// at a lower learning rate, on RGB images of 64 to 224 pixels with ImageNet's statistics.
/// </remarks>
internal sealed class ResNetWeights
{
    internal const string Prefix = "torchvision-";

    // The convolution, batch norm, ReLU and pooling before the first residual block.
    internal const int StemLayers = 4;

    private static readonly string[] Extensions = [".safetensors", ".pth", ".pt", ".bin"];
    private static readonly string[] NormFields = ["weight", "bias", "running_mean", "running_var"];

    private readonly ResNetLayout layout;
    private readonly Dictionary<string, string> names;

    private ResNetWeights(string path, string file, ResNetLayout layout, Dictionary<string, string> names) =>
        (Path, File, this.layout, this.names) = (path, file, layout, names);

    /// <summary>The absolute path that was opened.</summary>
    public string Path { get; }

    /// <summary>The architecture's name in <c>model.json</c>: <c>torchvision-resnet18</c> or <c>torchvision-resnet50</c>.</summary>
    public string Architecture => Prefix + layout.Name;

    internal static ResNetLayout[] Layouts { get; } = [ResNetLayout.Depth18, ResNetLayout.Depth50];

    private string File { get; }

    /// <summary>Checks the names and shapes of a <c>state_dict</c>, without loading LibTorch or the values.</summary>
    /// <param name="path">A file of <c>torch.save</c>, a <c>.safetensors</c> file, or a folder with one such file.</param>
    /// <exception cref="FileNotFoundException">There is no such file.</exception>
    /// <exception cref="InvalidDataException">The file is damaged, or holds another network.</exception>
    public static ResNetWeights Open(string path)
    {
        path = System.IO.Path.TrimEndingDirectorySeparator(System.IO.Path.GetFullPath(path));
        string file = Find(path);
        IReadOnlyDictionary<string, long[]> stored = IsSafeTensors(file)
            ? SafeTensors.List(file).ToDictionary(static entry => entry.Name, static entry => entry.Shape.ToArray())
            : PyTorchFile.ReadShapes(file);
        // DistributedDataParallel, torch.compile and Lightning put a prefix before every name.
        const string First = "layer1.0.conv1.weight";
        string prefix = stored.Keys.FirstOrDefault(static name => name.EndsWith(First, StringComparison.Ordinal))?[..^First.Length] ?? "";
        ResNetLayout layout = stored.ContainsKey($"{prefix}layer1.0.conv3.weight") ? ResNetLayout.Depth50 : ResNetLayout.Depth18;
        Dictionary<string, string> names = [];
        foreach ((string name, string own, long[] shape) in Tensors(layout))
        {
            if (!stored.TryGetValue(prefix + name, out long[]? found)) throw Mismatch($"it lacks {name}");
            if (!found.SequenceEqual(shape)) throw Mismatch($"{name} is [{string.Join(", ", found)}], not [{string.Join(", ", shape)}]");
            names[prefix + name] = own;
        }

        return stored.Keys.FirstOrDefault(name => !names.ContainsKey(name) && !IsUnused(name)) is { } extra
            ? throw Mismatch($"it also holds {extra}")
            : new(path, file, layout, names);

        bool IsUnused(string name) =>
            name.StartsWith($"{prefix}fc.", StringComparison.Ordinal) || name.EndsWith(".num_batches_tracked", StringComparison.Ordinal);

        InvalidDataException Mismatch(string problem) =>
            new($"{file} is not the state_dict of torchvision's resnet18 or resnet50: {problem}");
    }

    /// <summary>Builds the network with these weights, and a new last layer drawn from LibTorch's generator.</summary>
    /// <param name="classes">The number of outputs.</param>
    /// <exception cref="InvalidDataException">The file is damaged, or has a NaN or infinite value.</exception>
    public nn.Module<Tensor, Tensor> CreateModel(int classes)
    {
        var model = new ResNet(layout, channels: 3, classes, downsamples: true);
        try
        {
            Dictionary<string, Tensor> state = model.state_dict();
            using var noGradient = no_grad();
            foreach ((string name, Tensor value) in IsSafeTensors(File) ? SafeTensors.Read(File) : PyTorchFile.Read(File))
            {
                using (value)
                {
                    if (!names.TryGetValue(name, out string? own)) continue;
                    using var scope = NewDisposeScope();
                    if (!state[own].copy_(value).isfinite().all().item<bool>())
                    {
                        throw new InvalidDataException($"{File} has NaN or infinite values in {name}: the file is damaged");
                    }
                }
            }

            return model;
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    private static bool IsSafeTensors(string file) => file.EndsWith(Extensions[0], StringComparison.OrdinalIgnoreCase);

    private static string Find(string path)
    {
        if (System.IO.File.Exists(path)) return path;
        if (!Directory.Exists(path)) throw new FileNotFoundException($"the model {path} does not exist", path);
        string[] files = Extensions.Select(extension => Directory.GetFiles(path, $"*{extension}"))
            .FirstOrDefault(static found => found.Length > 0) ?? [];
        return files is [var only] ? only : throw new InvalidDataException(
            $"{path} has {files.Length} files of weights ({string.Join(", ", Extensions)}): pass one file as the model");
    }

    /// <summary>Lists every tensor but the last layer's, with its name in torchvision and in <see cref="ResNet"/>.</summary>
    private static List<(string Name, string Own, long[] Shape)> Tensors(ResNetLayout layout)
    {
        List<(string, string, long[])> tensors = [];
        Add("conv1", "bn1", "layers", 0, [64, 3, 7, 7]);
        foreach ((int index, (int stage, int block, int inputs, int width, int stride)) in layout.Enumerate().Index())
        {
            (string name, string own) = ($"layer{stage + 1}.{block}", $"layers.{StemLayers + index}");
            int outputs = width * layout.Expansion;
            long[][] shapes = layout.HasBottlenecks
                ? [[width, inputs, 1, 1], [width, width, 3, 3], [outputs, width, 1, 1]]
                : [[width, inputs, 3, 3], [width, width, 3, 3]];
            for (int i = 0; i < shapes.Length; i++) Add($"{name}.conv{i + 1}", $"{name}.bn{i + 1}", $"{own}.residual", 3 * i, shapes[i]);
            if (stride == 1 && inputs == outputs) continue;
            Add($"{name}.downsample.0", $"{name}.downsample.1", $"{own}.shortcut", 0, [outputs, inputs, 1, 1]);
        }

        return tensors;

        void Add(string convolution, string norm, string list, int at, long[] shape)
        {
            tensors.Add(($"{convolution}.weight", $"{list}.{at}.weight", shape));
            foreach (string field in NormFields) tensors.Add(($"{norm}.{field}", $"{list}.{at + 1}.{field}", [shape[0]]));
        }
    }
}
