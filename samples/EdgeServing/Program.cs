// Serves an exported table model over HTTP, and switches to a new version whenever the file changes.
//   skein train data/penguins.csv --target species --model trees --run-dir run && skein export run --output penguins.onnx
//   API_KEY=$(openssl rand -hex 16) dotnet run --project samples/EdgeServing -- --model "$PWD/penguins.onnx"
//   POST /predict with "Authorization: Bearer $API_KEY" and a record, such as {"island": "Dream", "billLengthMm": 39.5, "year": 2008}
// It listens on loopback unless --urls says otherwise; use HTTPS for any other address.
using System.Security.Cryptography;
using System.Text;
using System.Text.Json.Serialization;
using Skein.Edge;

const int MostRows = 1000, MostBytes = 1 << 20;

WebApplicationBuilder builder = WebApplication.CreateSlimBuilder(args);
if (builder.Configuration["model"] is not { } path || Environment.GetEnvironmentVariable("API_KEY") is not { Length: >= 16 } key)
{
    Console.Error.WriteLine("usage: EdgeServing --model FILE.onnx [--urls URL], with a secret of 16 or more characters in API_KEY");
    return 2;
}

builder.Services.AddSkeinModel<Penguin>(path);
builder.Services.ConfigureHttpJsonOptions(json => json.SerializerOptions.TypeInfoResolverChain.Insert(0, ServiceJson.Default));
builder.WebHost.UseUrls(builder.Configuration["urls"] ?? "http://127.0.0.1:5080").UseKestrelHttpsConfiguration();
builder.WebHost.ConfigureKestrel(kestrel => kestrel.Limits.MaxRequestBodySize = MostBytes);

WebApplication app = builder.Build();
byte[] expected = Encoding.UTF8.GetBytes($"Bearer {key}");
app.Use((context, next) => context.Request.Path == "/health"
    || CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes($"{context.Request.Headers.Authorization}"), expected)
        ? next(context)
        : Results.Unauthorized().ExecuteAsync(context));
app.MapHealthChecks("/health");
app.MapPost("/predict", (Penguin penguin, ServedModel<Penguin> model) => model.Predict(penguin));
app.MapPost("/predict-many", (Penguin[] penguins, ServedModel<Penguin> model) =>
    penguins.Length > MostRows || Array.Exists(penguins, penguin => penguin is null)
        ? Results.Problem($"send a list of at most {MostRows} records", statusCode: 400)
        : Results.Ok(model.PredictMany(penguins).ToArray()));
await app.RunAsync();
return 0;

// BillLengthMm is the column bill_length_mm. A field that a request leaves out is null, which is a missing value.
internal sealed record Penguin(
    string? Island, float? BillLengthMm, float? BillDepthMm, float? FlipperLengthMm, float? BodyMassG, string? Sex, int? Year);

// Native AOT needs generated JSON code.
[JsonSerializable(typeof(Penguin[]))]
[JsonSerializable(typeof(Prediction[]))]
[JsonSerializable(typeof(Microsoft.AspNetCore.Mvc.ProblemDetails))]
internal sealed partial class ServiceJson : JsonSerializerContext;
