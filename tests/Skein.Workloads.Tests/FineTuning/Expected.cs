using System.Text.Json;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>The inputs and results that make_expected.py recorded.</summary>
internal static class Expected
{
    private const string Tests = "tests/Skein.Workloads.Tests";

    private static readonly JsonElement Root = JsonElement.Parse(File.ReadAllText(Repository.PathOf($"{Tests}/FineTuning/expected.json")));

    public static ChatMessage[][] Chats { get; } = Field("chats").Deserialize<ChatMessage[][]>(JsonSerializerOptions.Web)!;

    public static JsonElement Field(params string[] path) => path.Aggregate(Root, static (parent, name) => parent.GetProperty(name));

    public static string Template(string name) => Field("templates", name).GetString()!;

    public static PretrainedModel Model(string name) => PretrainedModel.Open(Repository.PathOf($"{Tests}/Pretrained/fixtures/{name}"));
}
