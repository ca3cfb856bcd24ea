using System.Runtime.InteropServices;
using Skein.Training;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Cli.Train;

/// <summary>The settings and the machine of a run, as the last fields of its <c>config.json</c>.</summary>
/// <remarks>LibTorch is asked only when the record is written: options are checked before it has been downloaded.</remarks>
internal abstract record RunEnvironment
{
    public IReadOnlyList<string> Command { get; } = ThisCommand.Read().Arguments[ThisCommand.HostArguments..];
    public string? SkeinVersion { get; } = typeof(Trainer).Assembly.GetName().Version?.ToString(3);
    public string? LibtorchVersion => field ??= NativeLibTorch.Status.Version;
    public string Runtime { get; } = RuntimeInformation.FrameworkDescription;
    public string OperatingSystem { get; } = RuntimeInformation.OSDescription;
    public int ProcessorCount { get; } = Environment.ProcessorCount;
    public int? ThreadsPerWorker => field ??= get_num_threads();
}
