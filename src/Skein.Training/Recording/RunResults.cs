using System.Globalization;
using System.Runtime.InteropServices;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Runs;
using static TorchSharp.torch;

namespace Skein.Training.Recording;

/// <summary>Writes <c>config.json</c> and <c>summary.json</c> for every kind of run: jobs, federations, devices and programs.</summary>
internal static class RunResults
{
    public static void WriteConfiguration(RunWriter run, JsonObject configuration) => run.Write(RunFiles.Configuration, configuration);

    public static void WriteSummary<T>(RunWriter run, T summary, JsonSerializerOptions? format = null)
    {
        run.Write(RunFiles.Summary, summary, format);
        run.Delete([RunFiles.PreviousSummary, RunFiles.PreviousJob, RunFiles.PreviousLedger]);
    }

    /// <summary>Returns the content of <c>config.json</c>: the settings, followed by the versions and the machine.</summary>
    /// <param name="settings">An object whose properties are the settings.</param>
    /// <param name="format">Serializes it.</param>
    /// <param name="command">The arguments of <c>skein</c>; null for a user's program, whose arguments may be secret.</param>
    public static JsonObject Configuration(object settings, JsonSerializerOptions format, string[]? command = null)
    {
        JsonObject all = JsonSerializer.SerializeToNode(settings, settings.GetType(), format)!.AsObject();
        if (command is not null) all["command"] = new JsonArray([.. command.Select(static word => JsonValue.Create(word))]);
        all["skein_version"] = typeof(RunResults).Assembly.GetName().Version?.ToString(3);
        all["libtorch_version"] = NativeLibTorch.Status.Version;
        all["runtime"] = RuntimeInformation.FrameworkDescription;
        all["operating_system"] = RuntimeInformation.OSDescription;
        all["processor_count"] = Environment.ProcessorCount;
        all["threads_per_worker"] = get_num_threads();
        return all;
    }

    /// <summary>Shows the settings that are single values in TensorBoard.</summary>
    public static void AddHyperparameters(TensorBoardWriter events, JsonObject settings) =>
        events.AddHyperparameters(settings.Select(static setting => KeyValuePair.Create(setting.Key, ValueOf(setting.Value))));

    private static object? ValueOf(JsonNode? value) => value?.GetValueKind() switch
    {
        JsonValueKind.String => value.ToString(),
        JsonValueKind.Number => double.Parse(value.ToJsonString(), CultureInfo.InvariantCulture),
        JsonValueKind.True or JsonValueKind.False => (bool)value,
        _ => null,
    };
}
