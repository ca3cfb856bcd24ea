// Serves an exported table model over HTTP. It listens on loopback unless --urls says otherwise; use HTTPS for any other address.
//   API_KEY=$(openssl rand -hex 16) dotnet run -- --model claims.onnx
//   POST /predict with "Authorization: Bearer $API_KEY" and a JSON list of rows, such as [{"age": 31, "make": "Ford"}]
using System.Security.Cryptography;
using System.Text;
using System.Threading.RateLimiting;
using Microsoft.AspNetCore.RateLimiting;
using Skein.Edge;

const int MostRows = 1000, MostBytes = 1 << 20;

WebApplicationBuilder builder = WebApplication.CreateSlimBuilder(args);
if (builder.Configuration["model"] is not { } path || Environment.GetEnvironmentVariable("API_KEY") is not { Length: >= 16 } key)
{
    Console.Error.WriteLine("usage: EdgeServing --model FILE.onnx [--urls URL], with a secret of 16 or more characters in API_KEY");
    return 2;
}

// Requests are the parallelism, so each uses one thread.
using var predictor = EdgePredictor.Open(path, threads: 1);
builder.WebHost.UseUrls(builder.Configuration["urls"] ?? "http://127.0.0.1:5080").UseKestrelHttpsConfiguration();
builder.WebHost.ConfigureKestrel(kestrel => kestrel.Limits.MaxRequestBodySize = MostBytes);
builder.Services.AddRateLimiter(limits => limits.AddConcurrencyLimiter("model", limit =>
    (limit.PermitLimit, limit.QueueLimit, limit.QueueProcessingOrder) =
        (Environment.ProcessorCount, 100, QueueProcessingOrder.OldestFirst)));

WebApplication app = builder.Build();
byte[] expected = Encoding.UTF8.GetBytes($"Bearer {key}");
app.Use((context, next) =>
    CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes($"{context.Request.Headers.Authorization}"), expected)
        ? next(context)
        : Results.Unauthorized().ExecuteAsync(context));
app.UseRateLimiter();
app.MapPost("/predict", Predict).RequireRateLimiting("model");
await app.RunAsync();
return 0;

IResult Predict(Dictionary<string, object?>[] rows)
{
    if (rows.Length > MostRows) return Results.Problem($"send at most {MostRows} rows at once", statusCode: 413);
    try
    {
        return Results.Ok(predictor.PredictMany(rows));
    }
    catch (Exception error) when (error is InvalidDataException or ArgumentException)
    {
        return Results.Problem(error.Message, statusCode: 400);
    }
}
