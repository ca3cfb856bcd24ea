// Serves exported table, text and image models over HTTP, and switches to a new version whenever a file changes.
//   skein train data/penguins.csv --target species --model trees --run-dir run && skein export run --output penguins.onnx
//   API_KEY=$(openssl rand -hex 16) dotnet run --project samples/EdgeServing -- --model "$PWD/penguins.onnx"
// Every request needs "Authorization: Bearer $API_KEY". Each option adds its endpoints:
//   --model        POST /predict with a record, such as {"island": "Dream", "billLengthMm": 39.5, "year": 2008}; /predict-many with a list
//   --text-model   POST /text with {"text": "my card is late"}, for a BERT or TF-IDF model of the column "text"; /text-many with a list
//   --photo-model  POST /photo with an image file as the body, for an image classifier
// It listens on loopback unless --urls says otherwise; use HTTPS for any other address.
using System.Security.Cryptography;
using System.Text;
using System.Text.Json.Serialization;
using EdgeServing;
using Microsoft.AspNetCore.Mvc;
using Skein.Edge;

const int MaxRows = 1000, LongestText = 20_000, MaxJsonBytes = 1 << 20, MaxPhotoBytes = 20 << 20;

WebApplicationBuilder builder = WebApplication.CreateSlimBuilder(args);
string? tableModel = builder.Configuration["model"];
string? textModel = builder.Configuration["text-model"];
string? photoModel = builder.Configuration["photo-model"];
if ((tableModel ?? textModel ?? photoModel) is null || Environment.GetEnvironmentVariable("API_KEY") is not { Length: >= 16 } key)
{
    Console.Error.WriteLine(
        "usage: EdgeServing [--model FILE.onnx] [--text-model FILE.onnx] [--photo-model FILE.onnx] [--urls URL], with at least one model, "
        + "and a secret of 16 or more characters in API_KEY");
    return 2;
}

if (tableModel is not null) builder.Services.AddSkeinModel<Penguin>(tableModel);
if (textModel is not null) builder.Services.AddSkeinModel<Message>(textModel);
if (photoModel is not null) builder.Services.AddSkeinModel(photoModel);
builder.Services.ConfigureHttpJsonOptions(json => json.SerializerOptions.TypeInfoResolverChain.Insert(0, ServiceJson.Default));
builder.WebHost.UseUrls(builder.Configuration["urls"] ?? "http://127.0.0.1:5080").UseKestrelHttpsConfiguration();
builder.WebHost.ConfigureKestrel(kestrel => kestrel.Limits.MaxRequestBodySize = MaxJsonBytes);

WebApplication app = builder.Build();
byte[] expected = Encoding.UTF8.GetBytes($"Bearer {key}");
app.Use((context, next) => context.Request.Path == "/health"
    || CryptographicOperations.FixedTimeEquals(Encoding.UTF8.GetBytes($"{context.Request.Headers.Authorization}"), expected)
        ? next(context)
        : Results.Unauthorized().ExecuteAsync(context));
app.Use(RefuseBadInputAsync);
app.MapHealthChecks("/health");
if (tableModel is not null)
{
    app.MapPost("/predict", (Penguin penguin, ServedModel<Penguin> model) => model.Predict(penguin));
    app.MapPost("/predict-many", (Penguin[] penguins, ServedModel<Penguin> model) => model.PredictMany(CheckList(penguins)).ToArray());
}

if (textModel is not null)
{
    app.MapPost("/text", (Message message, ServedModel<Message> model) => model.Predict(CheckLength(message)));
    app.MapPost("/text-many", (Message[] messages, ServedModel<Message> model) =>
        model.PredictMany(CheckList(messages).Select(CheckLength)).ToArray());
}

if (photoModel is not null) app.MapPost("/photo", ClassifyPhotoAsync).WithMetadata(new RequestSizeLimitAttribute(MaxPhotoBytes));
await app.RunAsync();
return 0;

static async Task<Prediction> ClassifyPhotoAsync(Stream body, ServedModel model, CancellationToken cancellationToken)
{
    using var file = new MemoryStream();
    await body.CopyToAsync(file, cancellationToken);
    var photo = Photo.Decode(file.ToArray());
    return model.Predict(photo.Pixels, photo.Height, photo.Width);
}

static T[] CheckList<T>(T[] records) => records.Length > MaxRows || Array.Exists(records, record => record is null)
    ? throw new InvalidDataException($"send a list of at most {MaxRows} records, none of which is null")
    : records;

// A text is tokenized whole before it is truncated, which takes far more memory than the text.
static Message CheckLength(Message message) => message.Text?.Length > LongestText
    ? throw new InvalidDataException($"the text has {message.Text.Length} characters: send at most {LongestText}")
    : message;

// Skein throws InvalidDataException for a value that it cannot read, and Kestrel the other one for a body that is too large.
static async Task RefuseBadInputAsync(HttpContext context, RequestDelegate next)
{
    try
    {
        await next(context);
    }
    catch (Exception error) when (error is InvalidDataException or BadHttpRequestException)
    {
        int status = (error as BadHttpRequestException)?.StatusCode ?? StatusCodes.Status400BadRequest;
        await Results.Problem(error.Message, statusCode: status).ExecuteAsync(context);
    }
}

// BillLengthMm is the column bill_length_mm. A field that a request leaves out is null, which is a missing value.
internal sealed record Penguin(
    string? Island, float? BillLengthMm, float? BillDepthMm, float? FlipperLengthMm, float? BodyMassG, string? Sex, int? Year);

// A request without the field is refused, because a misspelled name would otherwise give the answer for an empty text.
internal sealed record Message([property: JsonRequired] string? Text);

// Native AOT needs generated JSON code.
[JsonSerializable(typeof(Penguin[]))]
[JsonSerializable(typeof(Message[]))]
[JsonSerializable(typeof(Prediction[]))]
[JsonSerializable(typeof(ProblemDetails))]
internal sealed partial class ServiceJson : JsonSerializerContext;
