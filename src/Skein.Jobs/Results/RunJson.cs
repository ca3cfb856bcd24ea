using System.Text.Json.Serialization;
using Skein.Training.Elastic;

namespace Skein.Jobs;

/// <summary>Describes the types that each run writes, which takes a tenth of its start when it is only then found out.</summary>
[JsonSerializable(typeof(TrainConfiguration))]
[JsonSerializable(typeof(TrainSummary))]
[JsonSerializable(typeof(RankUsage))]
[JsonSerializable(typeof(TrainingGeneration))]
internal sealed partial class RunJson : JsonSerializerContext;
