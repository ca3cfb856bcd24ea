// A service that predicts rents. It retrains whenever its database has new rentals, and may be stopped or killed at any moment.
//   dotnet run --project samples/HostedService
//   curl --json @samples/HostedService/rentals.json http://127.0.0.1:5080/rentals                  # 120 made-up rentals
//   curl --json '{"area": 75, "floor": 2, "district": "centre"}' http://127.0.0.1:5080/predict     # 503 until the first model exists
// Settings come from arguments, environment variables or appsettings.json:
//   State                       The folder of the checkpoints and of the SQLite database. Mount a volume here. Default: state
//   ConnectionStrings:Postgres  Uses PostgreSQL instead. Pass it as the variable ConnectionStrings__Postgres, since it holds a password
//   Interval                    The time between two looks for new rentals and models. Default: 00:00:10
//   Job                         Any property of JobSpec, such as --Job:Model auto --Job:Workers 2. Default: trees on one worker
// It listens on loopback unless --urls says otherwise. Add authentication and HTTPS before you use any other address.
using HostedService;
using Skein.Edge;

WebApplicationBuilder builder = WebApplication.CreateBuilder(args);
builder.WebHost.UseUrls(builder.Configuration["urls"] ?? "http://127.0.0.1:5080");
builder.Logging.AddFilter("Microsoft.AspNetCore", LogLevel.Warning);
// Otherwise a misspelled field would be read as zero or null.
builder.Services.ConfigureHttpJsonOptions(json =>
{
    json.SerializerOptions.RespectRequiredConstructorParameters = true;
    json.SerializerOptions.RespectNullableAnnotations = true;
});
builder.Services.AddSingleton(builder.Configuration.Get<Settings>() ?? new());
builder.Services.AddSingleton<Database>();
builder.Services.AddEmptySkeinModel<Flat>();
builder.Services.AddSingleton<ModelUpdater>();
builder.Services.AddHostedService<Retraining>();

WebApplication app = builder.Build();
app.MapPost("/rentals", (Rental[] rentals, Database database, CancellationToken token) => database.AddRentalsAsync(rentals, token));
app.MapPost("/predict", (Flat flat, ServedModel<Flat> model) => model.IsLoaded
    ? Results.Ok(new { Rent = model.Predict(flat).Value })
    : Results.Problem("The first model is not trained yet.", statusCode: StatusCodes.Status503ServiceUnavailable));
// A service without a model is not ready, but it is alive: a restart would only interrupt its training.
app.MapHealthChecks("/health/ready");
app.MapHealthChecks("/health/live", new() { Predicate = _ => false });

// The stored model is loaded before the service listens, so that no request after a deployment goes unanswered.
await app.Services.GetRequiredService<Database>().CreateTablesAsync();
await app.Services.GetRequiredService<ModelUpdater>().LoadLatestAsync(CancellationToken.None);
await app.RunAsync();
