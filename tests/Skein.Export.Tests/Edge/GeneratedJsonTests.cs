using System.Reflection;
using System.Text.Json;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Skein.Export.Tests.Edge;

/// <summary>Releases wrote their files by reflection, so the generated serializers must agree with it.</summary>
public sealed class GeneratedJsonTests
{
    [Fact]
    [Trait("Tier", "Full")]
    public void Generated_serializers_have_the_fields_and_defaults_of_reflection()
    {
        JsonSerializerContext[] contexts =
        [
            .. ((string[])["Skein.Core", "Skein.Preprocessing", "Skein.Federated.Devices", "Skein.Edge"])
                .SelectMany(static name => Assembly.Load(name).GetTypes())
                .Where(static type => type.IsSubclassOf(typeof(JsonSerializerContext)))
                .Select(static type => (JsonSerializerContext)type.GetProperty("Default")!.GetValue(null)!),
        ];
        Assert.NotEmpty(contexts);
        foreach (JsonSerializerContext context in contexts)
        {
            var reflecting = new JsonSerializerOptions(context.Options) { TypeInfoResolver = new DefaultJsonTypeInfoResolver() };
            IEnumerable<object?> members = context.GetType().GetProperties().Select(property => property.GetValue(context));
            foreach (JsonTypeInfo generated in members.OfType<JsonTypeInfo>())
            {
                JsonTypeInfo reflected = reflecting.GetTypeInfo(generated.Type);
                Assert.Equal(reflected.Properties.Select(Describe), generated.Properties.Select(Describe));
                if (generated.Kind == JsonTypeInfoKind.Object) Assert.Equal(DefaultsOf(reflected), DefaultsOf(generated));
            }
        }
    }

    private static string Describe(JsonPropertyInfo field) => $"{field.Name} {field.PropertyType} {field.IsRequired}";

    // Generated code ignores the initializer of an init-only property.
    private static string DefaultsOf(JsonTypeInfo type)
    {
        try
        {
            return JsonSerializer.Serialize(JsonSerializer.Deserialize("{}", type), type);
        }
        catch (Exception error) when (error is JsonException or NotSupportedException)
        {
            return "refused";
        }
    }
}
