# For both sites of the stories.
image: localhost/pgtandem:1
imagePullPolicy: Never
app: {password: "p@ss w/ord"}
postgresql: {work_mem: 5MB}
hba: [hostssl app app 192.0.2.0/24 reject]
zones: {source: node}
backup:
  s3: {bucket: backups, endpoint: 10.77.0.1, region: us-east-1, uriStyle: path, path: /sites, accessKey: any, secretKey: any}
