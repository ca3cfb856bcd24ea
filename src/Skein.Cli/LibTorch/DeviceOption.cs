using System.CommandLine;
using Skein.Jobs.Settings;
using static TorchSharp.torch;

namespace Skein.Cli.LibTorch;

/// <summary>The option <c>--device</c> of the commands that run a trained model.</summary>
internal static class DeviceOption
{
    private const string Cpu = "cpu";

    public static Option<string?> Option { get; } =
        NewOption.Text("--device", "D", "Device to run the model on: cpu or cuda [default: cpu]");

    /// <summary>Returns whether the option names the CPU. Loads nothing.</summary>
    /// <exception cref="UsageException">It names no known device.</exception>
    public static bool IsCpu(ParseResult parsed) => NameIn(parsed) == Cpu;

    /// <summary>Loads LibTorch, and returns the device.</summary>
    /// <exception cref="InvalidOperationException">There is no such device; the message gives the cause and the remedy.</exception>
    public static async Task<Device> LoadAsync(ParseResult parsed)
    {
        string name = NameIn(parsed);
        await LibTorchFetch.EnsureLoadedAsync();
        return DeviceChoice.Find(name);
    }

    private static string NameIn(ParseResult parsed) => Usage.OneOf("device", parsed.GetValue(Option) ?? Cpu, [Cpu, "cuda"]);
}
