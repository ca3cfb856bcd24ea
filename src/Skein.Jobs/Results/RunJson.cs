using System.Text.Json.Serialization;

namespace Skein.Jobs;

/// <summary>Generated serializers for the types that every run writes; reflection would add a tenth to the startup time.</summary>
[JsonSerializable(typeof(TrainConfiguration))]
[JsonSerializable(typeof(TrainSummary))]
[JsonSerializable(typeof(RankUsage))]
internal sealed partial class RunJson : JsonSerializerContext;
