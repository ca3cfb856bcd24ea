namespace Skein.EndToEnd.Packages;

/// <summary>Programs of a line or two that use TorchSharp before anything of Skein.</summary>
internal static class SmallPrograms
{
    public const string LibTorch = "libtorch-cpu-linux-x64";
    public const string LibTorchVersion = "2.10.0";

    public const string Sum = """
        using static TorchSharp.torch;

        internal static class Program
        {
            private static async Task<int> Main()
            {
                await Task.Yield();
                string mode = $"{System.Runtime.GCSettings.LatencyMode}";
                Console.WriteLine($"sum {ones(3).sum().item<float>():0}, threads {get_num_threads()}, {mode}");
                return 0;
            }
        }
        """;

    private const string SumInFSharp = """
        open TorchSharp
        [<EntryPoint>]
        let main _ =
            printfn "sum %.0f" (torch.ones([|3L|]).sum().item<float32>())
            0
        """;

    private const string ReadImage = """
        using TorchSharp;

        torchvision.io.DefaultImager = new torchvision.io.SkiaImager();
        var image = torchvision.io.read_image(args[0], torchvision.io.ImageReadMode.RGB);
        Console.WriteLine(string.Join(' ', image.shape));
        Console.WriteLine(string.Join(' ', image.data<byte>()));
        torchvision.io.write_png(image, args[0] + ".copy");
        Console.WriteLine(string.Join(' ', torchvision.io.read_image(args[0] + ".copy", torchvision.io.ImageReadMode.RGB).data<byte>()));
        """;

    private static readonly (string, string)[] Both = [TrainingPackage, (LibTorch, LibTorchVersion)];

    public static (string Id, string Version) TrainingPackage => ("Skein.Training", PackageFeed.Version);

    /// <summary>Those that can be built.</summary>
    public static IReadOnlyList<(string Name, string Source, string Properties, (string Id, string Version)[] Packages)> All { get; } =
    [
        ("sums", Sum, "", Both),
        ("service", Sum, "<SkeinTunesProcess>false</SkeinTunesProcess>", Both),
        ("nowhere", Sum, "<SkeinChecksLibTorch>false</SkeinChecksLibTorch>", [TrainingPackage]),
        ("vision", ReadImage, "", [.. Both, ("Skein.Workloads", PackageFeed.Version), ("TorchVision", "0.107.0")]),
        ("fsharp", SumInFSharp, "", Both),
    ];
}
