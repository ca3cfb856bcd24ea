// Serves a language model over HTTP, through the IChatClient of Microsoft.Extensions.AI.
//   skein train chats.jsonl --model ./Qwen2.5-0.5B-Instruct --lora 16 --run-dir run
//   dotnet run --project samples/ChatServing -- --model "$PWD/run"
//   curl -N http://127.0.0.1:5081/stream --json '{"message": "Where is my card?"}'
// It has no authentication, so it listens on loopback; samples/EdgeServing shows how to require a key.
using Microsoft.AspNetCore.RateLimiting;
using Microsoft.Extensions.AI;

const int MaxBytes = 1 << 16, MaxRequests = 64;

WebApplicationBuilder builder = WebApplication.CreateSlimBuilder(args);
if (builder.Configuration["model"] is not { } path)
{
    Console.Error.WriteLine("usage: ChatServing --model RUN_DIR [--urls URL]");
    return 2;
}

builder.Services.AddSkeinChatClient(path);
builder.Services.AddRateLimiter(limits => limits.AddConcurrencyLimiter("chat", limit => limit.PermitLimit = MaxRequests));
builder.WebHost.UseUrls(builder.Configuration["urls"] ?? "http://127.0.0.1:5081");
builder.WebHost.ConfigureKestrel(kestrel => kestrel.Limits.MaxRequestBodySize = MaxBytes);

WebApplication app = builder.Build();
// Loading the weights now keeps the first request from waiting for them.
IChatClient chat = app.Services.GetRequiredService<IChatClient>();
app.UseRateLimiter();
app.Use(RefuseBadPromptsAsync);
app.MapPost("/answer", AnswerAsync).RequireRateLimiting("chat");
app.MapPost("/stream", StreamAsync).RequireRateLimiting("chat");
await app.RunAsync();
return 0;

async Task<Answer> AnswerAsync(Question question, CancellationToken aborted)
{
    ChatResponse response = await chat.GetResponseAsync(question.Message, cancellationToken: aborted);
    return new(response.Text, response.FinishReason?.Value, response.Usage?.OutputTokenCount);
}

// A caller that disconnects cancels the token, which frees its place in the model's batch.
async Task StreamAsync(Question question, HttpResponse response, CancellationToken aborted)
{
    response.ContentType = "text/plain; charset=utf-8";
    await foreach (ChatResponseUpdate update in chat.GetStreamingResponseAsync(question.Message, cancellationToken: aborted))
    {
        await response.WriteAsync(update.Text, aborted);
    }
}

// An empty message, or one beyond the model's context, is the caller's error.
static async Task RefuseBadPromptsAsync(HttpContext context, RequestDelegate next)
{
    try
    {
        await next(context);
    }
    catch (ArgumentException error) when (!context.Response.HasStarted)
    {
        await Results.Problem(error.Message, statusCode: StatusCodes.Status400BadRequest).ExecuteAsync(context);
    }
}

internal sealed record Question(string Message);

internal sealed record Answer(string Text, string? FinishReason, long? Tokens);
