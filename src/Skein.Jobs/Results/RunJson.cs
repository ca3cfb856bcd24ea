using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Skein.Training.Recording;

namespace Skein.Jobs.Results;

/// <summary>Generated serializers for the types that every run writes; reflection would add a tenth to the startup time.</summary>
[JsonSerializable(typeof(TrainConfiguration))]
[JsonSerializable(typeof(TrainSummary))]
[JsonSerializable(typeof(RankUsage))]
internal sealed partial class RunJson : JsonSerializerContext
{
    /// <summary>Returns the content of <c>config.json</c> for a job's settings.</summary>
    public static JsonObject ConfigurationOf(object settings) =>
        RunResults.Configuration(settings, Jobs.TrainSummary.Json, ThisCommand.Read().Arguments[ThisCommand.HostArguments..]);
}
